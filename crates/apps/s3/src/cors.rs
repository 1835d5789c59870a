//! The CORS rules of a bucket: which web pages may send requests to it, and read the responses.
//!
//! Source: Amazon S3 API Reference, `PutBucketCors`.

use crate::error::{Code, Result};
use crate::xml::{Element, malformed};

const RULES_MAX: usize = 100;
const METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];
/// The most headers that a preflight request may ask for. Each is compared with each pattern.
const ASKED_HEADERS_MAX: usize = 100;

/// The response headers that admit a page.
pub(crate) type Admission = Vec<(&'static str, String)>;

#[derive(Default)]
pub(crate) struct Cors(Vec<Rule>);

struct Rule {
    origins: Vec<String>,
    methods: Vec<String>,
    headers: Vec<String>,
    exposed: Vec<String>,
    max_age_s: Option<u32>,
}

impl Cors {
    pub(crate) fn read(document: &[u8]) -> Result<Self> {
        let root = Element::read(document, "CORSConfiguration")?;
        root.allow_only(&["CORSRule"])?;
        if !(1..=RULES_MAX).contains(&root.children.len()) {
            return Err(malformed(&format!("it must have 1 to {RULES_MAX} rules")));
        }
        root.children.iter().map(Rule::read).collect::<Result<_>>().map(Self)
    }

    /// Applies the first rule that allows the origin, the method, and all headers in the list `asked`.
    pub(crate) fn admit(&self, origin: &str, method: &str, asked: &str) -> Option<Admission> {
        let asked: Vec<_> = asked.split(',').map(str::trim).filter(|name| !name.is_empty()).collect();
        if asked.len() > ASKED_HEADERS_MAX {
            return None;
        }
        let rule = self.0.iter().find(|rule| {
            matches_any(&rule.origins, origin)
                && rule.methods.iter().any(|allowed| allowed == method)
                && asked.iter().all(|name| matches_any(&rule.headers, name))
        })?;
        let mut headers = vec![
            ("access-control-allow-methods", rule.methods.join(", ")),
            ("access-control-allow-headers", asked.join(", ")),
            ("access-control-expose-headers", rule.exposed.join(", ")),
        ];
        headers.retain(|(_, value)| !value.is_empty());
        headers.extend(rule.max_age_s.map(|seconds| ("access-control-max-age", seconds.to_string())));
        if rule.origins.iter().any(|allowed| allowed == "*") {
            headers.push(("access-control-allow-origin", "*".to_owned()));
        } else {
            headers.push(("access-control-allow-origin", origin.to_owned()));
            headers.push(("access-control-allow-credentials", "true".to_owned()));
        }
        Some(headers)
    }
}

impl Rule {
    fn read(element: &Element) -> Result<Self> {
        element.allow_only(&[
            "ID",
            "AllowedOrigin",
            "AllowedMethod",
            "AllowedHeader",
            "ExposeHeader",
            "MaxAgeSeconds",
        ])?;
        let rule = Self {
            origins: patterns(element, "AllowedOrigin")?,
            methods: patterns(element, "AllowedMethod")?,
            headers: patterns(element, "AllowedHeader")?,
            exposed: patterns(element, "ExposeHeader")?,
            max_age_s: element.number("MaxAgeSeconds")?,
        };
        if rule.origins.is_empty() || rule.methods.is_empty() {
            return Err(malformed("each rule needs an AllowedOrigin and an AllowedMethod"));
        }
        if !rule.methods.iter().all(|method| METHODS.contains(&method.as_str())) {
            return Err(Code::InvalidRequest.because("AllowedMethod must be GET, HEAD, PUT, POST or DELETE"));
        }
        Ok(rule)
    }
}

fn patterns(rule: &Element, name: &str) -> Result<Vec<String>> {
    let read = |child: &Element| {
        let text = child.text.trim();
        let is_word = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',');
        if !is_word || text.matches('*').count() > 1 {
            return Err(Code::InvalidRequest
                .because(format!("each {name} must be one ASCII value with at most one *")));
        }
        Ok(text.to_owned())
    };
    rule.all(name).map(read).collect()
}

fn matches_any(patterns: &[String], text: &str) -> bool {
    let is =
        |part: Option<&str>, expected: &str| part.is_some_and(|part| part.eq_ignore_ascii_case(expected));
    patterns.iter().any(|pattern| match pattern.split_once('*') {
        Some((prefix, suffix)) => {
            text.len() >= prefix.len() + suffix.len()
                && is(text.get(..prefix.len()), prefix)
                && is(text.get(text.len() - suffix.len()..), suffix)
        }
        None => pattern.eq_ignore_ascii_case(text),
    })
}
