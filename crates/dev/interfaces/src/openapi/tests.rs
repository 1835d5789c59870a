//! Documents that are derived from small sources.

use super::*;

const SOURCE: &str = r#"
    fn router() { Router::new().route("/things/{*key}", put(erased(write))) }

    #[derive(Deserialize, Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Thing {
        /// The TTL. `{ minimum = 1 }`
        ttl_ms: Option<u64>,
    }

    /// Writes a thing.
    ///
    /// # Operation
    /// - Body [`Thing`]
    /// - 200: The stored
    ///   thing.
    async fn write() -> Result<Json<Thing>, Failure> {}
"#;

fn derived(source: &str) -> Result<Value> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, source)?;
    let mut tree = Tree::default();
    tree.add_crate("things", file.path())?;
    document(Schemas::new(&tree), 0)
}

#[test]
fn option_is_absent_in_a_request_and_null_in_a_response() {
    let document = derived(SOURCE).expect("a document");
    let put = &document["paths"]["/things/{key}"]["put"];
    let field = json!({ "type": "integer", "minimum": 1, "description": "The TTL" });
    let request = &put["requestBody"]["content"]["application/json"]["schema"];
    assert_eq!(*request, json!({ "type": "object", "properties": { "ttlMs": field } }));
    assert_eq!(put["responses"]["200"]["description"], "The stored thing");
    let response = &put["responses"]["200"]["content"]["application/json"]["schema"];
    assert_eq!(response["required"], json!(["ttlMs"]));
    assert_eq!(response["properties"]["ttlMs"]["type"], json!(["integer", "null"]));
}

#[test]
fn unreadable_source_is_an_error() {
    for (old, new, expected) in [
        ("u64", "Instant", "does not define"),
        ("u64", "Box<Thing>", "recursive"),
        (", Serialize", "", "does not derive"),
        ("rename_all", "tag", "serde(tag)"),
        ("- Body", "- Cookie", "no kind of entry"),
        ("# Operation", "", "list the responses"),
        ("erased(write)", "|| async {}", "must be a function"),
    ] {
        let error = format!("{:#}", derived(&SOURCE.replace(old, new)).expect_err(old));
        assert!(error.contains(expected), "{error}");
    }
}
