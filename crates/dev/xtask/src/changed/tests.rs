//! Plans for changes to the real workspace.

use std::sync::LazyLock;

use xtask::shell::root;
use xtask::workspace;

use super::*;
use crate::git;

static PACKAGES: LazyLock<Vec<Package>> = LazyLock::new(|| workspace::packages().expect("the workspace"));
static MODULES: LazyLock<Modules> = LazyLock::new(|| subjects::modules(&root()).expect("the tests"));

fn steps(file: &str) -> Vec<Step> {
    plan(&[file.to_owned()], &PACKAGES, &MODULES).steps
}

fn tests_package(steps: &[Step], package: &str) -> bool {
    steps.iter().any(|step| match step {
        Step::PackageTests(names) => names.iter().any(|name| name == package),
        Step::SimulatorTests => package == SIMULATOR,
        _ => false,
    })
}

fn tests_module(steps: &[Step], module: &str) -> bool {
    steps.iter().any(|step| match step {
        Step::EndToEndFiles { modules, .. } => modules.iter().any(|name| name == module),
        Step::EndToEnd => true,
        _ => false,
    })
}

#[test]
fn core_crate_selects_itself_first_and_then_all_above_it() {
    let steps = steps("crates/cluster/requests/src/read.rs");
    assert_eq!(steps.first(), Some(&Step::PackageTests(vec!["slipring-requests".to_owned()])));
    assert!(tests_package(&steps, "slipring-server"));
    assert!(!tests_package(&steps, "slipring-storage"));
    assert!(suite::simulations().iter().all(|step| steps.contains(step)));
    assert!(steps.contains(&Step::EndToEnd));
    assert!(!steps.contains(&Step::ClippyAllFeatures));
}

#[test]
fn feature_crate_selects_its_files_and_those_of_features_above_it() {
    let steps = steps("crates/services/catalog/src/erasure.rs");
    for module in ["test_blobs", "test_s3", "test_backup", "test_users"] {
        assert!(tests_module(&steps, module), "{module}");
    }
    assert!(!tests_module(&steps, "test_clocks"));
}

#[test]
fn integration_test_selects_no_dependant() {
    let steps = steps("crates/system/storage/tests/files.rs");
    assert!(tests_package(&steps, "slipring-storage"));
    assert!(!tests_package(&steps, "slipring-node"));
    assert!(!tests_module(&steps, "test_users"));
}

#[test]
fn dev_dependency_selects_only_its_direct_users() {
    let steps = steps("crates/dev/samples/src/lib.rs");
    assert!(tests_package(&steps, "slipring-node"));
    assert!(!tests_package(&steps, "slipring-server"));
}

#[test]
fn discovery_selects_lints_with_all_features() {
    assert!(steps("crates/system/discovery/src/lib.rs").contains(&Step::ClippyAllFeatures));
}

#[test]
fn helper_module_selects_its_direct_and_indirect_importers() {
    let sources = [
        ("middle", "import os, helper"),
        ("test_direct", "    from helper import thing"),
        ("test_indirect", "from middle import thing"),
        ("test_other", "from helpers import helper"),
    ];
    let modules = Modules::from(sources.map(|(name, source)| (name.to_owned(), source.to_owned())));
    let steps = plan(&["tests/e2e/helper.py".to_owned()], &[], &modules).steps;
    let modules = vec!["test_direct".to_owned(), "test_indirect".to_owned()];
    assert_eq!(
        steps,
        [Step::EndToEndFiles { modules, selection: Selection::Quick }, Step::Lint(Language::Python)]
    );
}

#[test]
fn conftest_selects_all_files_and_a_deleted_file_does_not_run() {
    assert!(steps("tests/e2e/conftest.py").contains(&Step::EndToEnd));
    assert!(!tests_module(&steps("tests/e2e/test_deleted.py"), "test_deleted"));
}

#[test]
fn page_selects_the_book_and_the_tests_that_read_it() {
    assert_eq!(steps("docs/develop/testing.md"), [Step::Book]);
    assert!(tests_module(&steps("README.md"), "test_first_day"));
}

#[test]
fn unknown_file_selects_everything_and_no_file_nothing() {
    assert_eq!(steps("Cargo.lock"), suite::plan());
    assert_eq!(steps("new/folder.bin"), suite::plan());
    assert_eq!(plan(&[], &PACKAGES, &MODULES).steps, []);
}

#[test]
fn every_crate_and_test_file_is_mapped() {
    // Searching the real sources for each of these plans would take many seconds.
    let modules: Modules = MODULES.keys().map(|name| (name.clone(), String::new())).collect();
    let steps = |file: &str| plan(&[file.to_owned()], &PACKAGES, &modules).steps;
    for package in PACKAGES.iter() {
        let steps = steps(&format!("{}/src/lib.rs", package.folder.display()));
        assert!(tests_package(&steps, &package.name), "{}", package.name);
        let is_in_binary = !["crates/dev", "crates/sim", "crates/logic/oracle", "examples"]
            .iter()
            .any(|group| package.folder.starts_with(group));
        assert_eq!(tests_module(&steps, "test_users"), is_in_binary, "{}", package.name);
    }
    for module in MODULES.keys().filter(|module| subjects::is_test(module)) {
        let whole_file = Step::EndToEndFiles { modules: vec![module.clone()], selection: Selection::All };
        assert_eq!(steps(&subjects::path(module)).first(), Some(&whole_file));
    }
}

#[test]
fn tables_name_only_things_that_exist() {
    let is_package = |name: &str| PACKAGES.iter().any(|package| package.name == name);
    for (name, keywords) in FEATURE_CRATES {
        assert!(is_package(name), "{name}");
        for keyword in *keywords {
            assert!(MODULES.values().any(|source| mentions(source, keyword)), "{keyword}");
        }
    }
    assert!(CROSS_CUTTING.iter().all(|module| MODULES.contains_key(*module)));
    let files = git::files().expect("the files");
    for (start, readers) in READERS {
        assert!(files.iter().any(|file| file.starts_with(start)), "{start}");
        for reader in *readers {
            match reader {
                Reader::Step(_) => {}
                Reader::Package(name) => assert!(is_package(name), "{name}"),
                Reader::Module(name) => assert!(MODULES.contains_key(*name), "{name}"),
                Reader::Part(name) => assert!(parts::named(&PACKAGES, &[name.to_string()]).is_ok(), "{name}"),
            }
        }
    }
}
