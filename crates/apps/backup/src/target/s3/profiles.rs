//! The files `config` and `credentials` that the tools of AWS share.
//!
//! Invariant: no error quotes a line, because a line may contain a secret.

use std::collections::BTreeMap;

/// The settings of one section. A setting that is indented below `s3 =` has a name such as `s3.endpoint_url`.
pub(super) type Section = BTreeMap<String, String>;

#[derive(Default)]
pub(super) struct Profiles {
    /// By headers such as `profile default` or `services local`.
    sections: BTreeMap<String, Section>,
}

impl Profiles {
    /// Adds a file, whose settings replace earlier ones. Returns the number of an invalid line.
    pub(super) fn add(&mut self, text: &str) -> Result<(), usize> {
        let mut section = None;
        // The name and the indentation of a setting without a value, which begins a block.
        let mut block: Option<(String, usize)> = None;
        for (number, line) in (1_usize..).zip(text.lines()) {
            let indentation = line.len() - line.trim_start().len();
            let line = line.trim();
            if line.is_empty() || line.starts_with(['#', ';']) {
                continue;
            }
            if let Some(rest) = line.strip_prefix('[') {
                let (header, _) = rest.split_once(']').ok_or(number)?;
                section = Some(self.sections.entry(normalized(header)).or_default());
                block = None;
                continue;
            }
            let (name, value) = line.split_once(['=', ':']).ok_or(number)?;
            let mut name = name.trim().to_ascii_lowercase();
            // Quotes and comments in a command are for the shell.
            let value =
                if name == "credential_process" { value.trim() } else { unquoted(uncommented(value)) };
            block = block.filter(|(_, outer)| indentation > *outer);
            if let Some((parent, _)) = &block {
                name = format!("{parent}.{name}");
            }
            if value.is_empty() {
                block.get_or_insert((name, indentation));
            } else {
                section.as_mut().ok_or(number)?.insert(name, value.to_owned());
            }
        }
        Ok(())
    }

    pub(super) fn profile(&self, name: &str) -> Option<&Section> {
        self.sections.get(&format!("profile {name}"))
    }

    pub(super) fn services(&self, name: &str) -> Option<&Section> {
        self.sections.get(&format!("services {name}"))
    }
}

/// One file has `[profile NAME]` and the other `[NAME]`. People confuse them, so both files may have both.
fn normalized(header: &str) -> String {
    match header.trim().split_once(char::is_whitespace) {
        Some((kind @ ("profile" | "services" | "sso-session"), name)) => format!("{kind} {}", unquoted(name)),
        _ => format!("profile {}", unquoted(header)),
    }
}

/// A comment needs a value and a space before it, because a secret may contain `#` and `;`.
fn uncommented(value: &str) -> &str {
    let marks = [" #", " ;", "\t#", "\t;"];
    marks
        .into_iter()
        .fold(value.trim(), |value, mark| value.split_once(mark).map_or(value, |(before, _)| before))
}

fn unquoted(text: &str) -> &str {
    let text = text.trim();
    ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn spellings_of_a_profile_are_equal() {
        for text in [
            "[profile a b]\nsecret=#x;y=\ns3 =\n  region = inner\nregion = eu",
            "; note\n [ a b ] # note\n SECRET : '#x;y='\n s3=\n\t\tregion=inner\n\n region = eu  # note",
        ] {
            let mut profiles = Profiles::default();
            profiles.add(text).expect("valid");
            let expected = [("secret", "#x;y="), ("s3.region", "inner"), ("region", "eu")];
            let expected = Section::from(expected.map(|(name, value)| (name.into(), value.into())));
            assert_eq!(profiles.profile("a b"), Some(&expected));
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_has_an_invalid_line(text in "(\\[a\\]\n)?[\\[\\]a=:#;'\" \t\né\u{a0}]{0,40}") {
            if let Err(line) = Profiles::default().add(&text) {
                prop_assert!((1..=text.lines().count()).contains(&line));
            }
        }
    }
}
