//! Locates the module under test, and builds it if necessary.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::SystemTime;

/// The root directory of the workspace.
pub(crate) fn workspace() -> &'static Path {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.ancestors().nth(2).expect("this package lies two folders below the workspace")
}

/// The shared object to load: `REDISLOCK_MODULE`, or the one of this test's profile (`target/debug/libredislock.so`).
///
/// `cargo test` does not build it, so in the second case it is built first if it is missing or a source is newer.
///
/// # Panics
/// If the module is missing or fails to build.
pub fn module_path() -> PathBuf {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| match std::env::var_os("REDISLOCK_MODULE") {
        Some(path) => {
            let path = PathBuf::from(path);
            // Tests run in their package's directory, but developers give paths relative to the workspace.
            let path = if path.is_relative() && !path.exists() { workspace().join(path) } else { path };
            path.canonicalize().unwrap_or_else(|error| panic!("REDISLOCK_MODULE={}: {error}", path.display()))
        }
        None => up_to_date_module(),
    })
    .clone()
}

/// The folder with the libraries and programs of this test's profile, such as `target/debug`.
pub fn profile_dir() -> &'static Path {
    // This is target/PROFILE/build/PACKAGE/HASH/out. The test's own path would not do: a doctest runs in a temporary
    // folder.
    Path::new(env!("OUT_DIR")).ancestors().nth(4).expect("it lies in a target folder")
}

fn up_to_date_module() -> PathBuf {
    let profile_dir = profile_dir();
    let module = profile_dir.join("libredislock.so");
    if is_stale(&module) {
        build(profile_dir);
    }
    assert!(module.exists(), "{} is missing: run `make build` or set REDISLOCK_MODULE", module.display());
    module
}

fn build(profile_dir: &Path) {
    let profile = match profile_dir.file_name().and_then(|name| name.to_str()) {
        Some("debug") | None => "dev",
        Some(name) => name,
    };
    let target = profile_dir.parent().expect("a profile lies in a target folder");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let status = Command::new(cargo)
        .current_dir(workspace())
        .args(["build", "--quiet", "--package", "redislock", "--target-dir"])
        .arg(target)
        .args(["--profile", profile])
        .status()
        .expect("cargo can be run");
    assert!(status.success(), "the module does not build");
}

/// The path of a build by `scripts/variants.sh`: a release such as `0.4.0`, or the current source with a patch.
///
/// # Panics
/// If it has not been built.
pub fn variant(name: &str) -> PathBuf {
    let path = target().join("variants").join(name);
    assert!(path.exists(), "{} is missing: run `make variants`", path.display());
    path
}

fn target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| workspace().join("target"), PathBuf::from)
}

fn is_stale(module: &Path) -> bool {
    let Some(built) = modified(module) else { return true };
    let root = workspace();
    let sources = ["src", "build.rs", "Cargo.toml", "crates/core/src", "crates/core/Cargo.toml"];
    sources.iter().any(|source| newest(&root.join(source)).is_some_and(|time| time > built))
}

fn modified(path: &Path) -> Option<SystemTime> {
    path.metadata().ok()?.modified().ok()
}

fn newest(path: &Path) -> Option<SystemTime> {
    let Ok(entries) = path.read_dir() else { return modified(path) };
    entries.flatten().filter_map(|entry| newest(&entry.path())).chain(modified(path)).max()
}
