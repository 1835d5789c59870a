//! The sources of settings: flags, the environment, the configuration file and the calls of a program.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::bail;
use slipring_local::grammar::FILE;

use super::list::{Layer, NAMES, SETTINGS};
use super::variables::{counts_if_empty, nearest};
use super::{Embedding, Environment, Settings, file, profiles, variables};

/// The variable with the path of the configuration file.
const FILE_VARIABLE: &str = "SLIPRING_CONFIG";

/// All that has been set, by its source. Only the file is read again at a reload.
#[derive(Clone, Default)]
pub(crate) struct Sources {
    flags: Layer,
    variables: Layer,
    /// The file that a flag or a variable names, and the file that the program names.
    chosen_file: Option<PathBuf>,
    program_file: Option<PathBuf>,
    program: Layer,
    /// The method that has set each setting of `program`.
    methods: BTreeMap<&'static str, &'static str>,
    /// The elements of the lists of `program`, to which a further call adds.
    lists: BTreeMap<&'static str, Vec<String>>,
    pub(crate) embedding: Embedding,
    /// The first wrong value. The methods of a builder return no errors, so the start reports it.
    problem: Option<String>,
}

impl Sources {
    /// The settings of the program, for a method that has the value of `name` in its own type.
    pub(crate) fn typed(&mut self, method: &'static str, name: &'static str) -> &mut Layer {
        self.methods.insert(name, method);
        &mut self.program
    }

    pub(crate) fn set_folder(&mut self, folder: PathBuf) {
        self.program.data = Some(folder);
    }

    /// Takes a setting from a call of the program. A list gets further elements.
    pub(crate) fn set(&mut self, method: &'static str, name: &str, text: &str) {
        let name = name.replace('-', "_");
        let Some(setting) = SETTINGS.iter().find(|setting| setting.name == name) else {
            let hint = match nearest(&name, NAMES.iter().copied()) {
                Some(known) => format!("did you mean {known}?"),
                None => "docs/reference/settings.md lists all".to_owned(),
            };
            return self.refuse(format!("`Builder::{method}`: {name} is no setting; {hint}"));
        };
        if text.is_empty() && !counts_if_empty(setting.name) {
            return;
        }
        let mut texts = setting.elements(text);
        if setting.is_list() {
            let list = self.lists.entry(setting.name).or_default();
            list.append(&mut texts);
            texts.clone_from(list);
        }
        if let Err(problem) = self.typed(method, setting.name).set(setting.name, &texts) {
            self.refuse(format!("`Builder::{method}`: {name} {problem}"));
        }
    }

    pub(crate) fn set_flag(&mut self, name: &str, texts: &[String]) {
        if let Err(problem) = self.flags.set(name, texts) {
            self.refuse(format!("--{} {problem}", name.replace('_', "-")));
        }
    }

    pub(crate) fn set_variable(&mut self, name: &str, texts: &[String]) {
        if let Err(problem) = self.variables.set(name, texts) {
            let setting = SETTINGS.iter().find(|setting| setting.name == name);
            self.refuse(format!("{} {problem}", setting.map_or(name, |setting| setting.variable)));
        }
    }

    /// Takes the settings in these variables.
    pub(crate) fn read_variables(&mut self, environment: Environment) {
        for setting in SETTINGS {
            let text = environment.get(setting.variable);
            if let Some(text) = text.filter(|text| !text.is_empty() || counts_if_empty(setting.name)) {
                self.set_variable(setting.name, &setting.elements(&text));
            }
        }
        if let Some(text) = environment.get(FILE_VARIABLE).filter(|text| !text.is_empty()) {
            match (FILE.read)(&text) {
                Ok(path) => _ = self.chosen_file.get_or_insert(path),
                Err(problem) => self.refuse(format!("{FILE_VARIABLE} {problem}")),
            }
        }
        self.embedding.environment.0.extend(environment.0);
    }

    pub(crate) fn choose_file(&mut self, path: PathBuf) {
        self.chosen_file = Some(path);
    }

    pub(crate) fn set_program_file(&mut self, path: PathBuf) {
        self.program_file = Some(path);
    }

    /// The configuration file, if there is one.
    pub(crate) fn file(&self) -> Option<&Path> {
        self.chosen_file.as_deref().or(self.program_file.as_deref())
    }

    pub(crate) fn refuse(&mut self, problem: String) {
        self.problem.get_or_insert(problem);
    }

    /// The effective settings, after validation.
    pub(crate) fn settings(&self) -> anyhow::Result<Settings> {
        let settings = self.unchecked_settings()?;
        settings.validate().map_err(|error| settings.blame(error))?;
        Ok(settings)
    }

    /// The effective settings, which may contradict each other.
    pub(crate) fn unchecked_settings(&self) -> anyhow::Result<Settings> {
        if let Some(problem) = &self.problem {
            bail!("{problem}");
        }
        let file::Content { layer: in_file, places: mut lines, mut redis_conf } =
            self.file().map(file::read).transpose()?.unwrap_or_default();
        let mut embedding = self.embedding.clone();
        let upper = self.flags.clone().or(self.variables.clone());
        if upper.has("redis_port") {
            redis_conf.override_port();
        }
        if upper.has("bind") || in_file.has("bind") {
            embedding.redis_host = None;
            embedding.http_host = None;
        }
        let mut lower = in_file.clone();
        // In a program, variables such as PORT are meant for the program itself.
        let others = match embedding.is_command_line {
            true => variables::add_others(&upper, &mut lower, &embedding.environment),
            false => Vec::new(),
        };
        let mut lower = lower.or(self.program.clone());
        let of_profile = profiles::add(&upper, &mut lower);
        let mut settings = upper.or(lower).complete(redis_conf, embedding);
        for origin in &mut settings.origins {
            let name = origin.name;
            (origin.source, origin.place) = if self.flags.has(name) {
                ("flag", format!("--{}", name.replace('_', "-")))
            } else if self.variables.has(name) {
                (origin.variable, origin.variable.to_owned())
            } else if in_file.has(name) {
                ("file", lines.remove(name).unwrap_or_default())
            } else if let Some((_, variable)) = others.iter().find(|(setting, _)| *setting == name) {
                (*variable, (*variable).to_owned())
            } else if self.program.has(name) {
                let method = self.methods.get(name).map(|method| format!("`Builder::{method}`"));
                ("program", method.unwrap_or_default())
            } else if of_profile.contains(&name) {
                ("profile", format!("the profile {}", settings.profile))
            } else {
                continue;
            };
        }
        Ok(settings)
    }
}
