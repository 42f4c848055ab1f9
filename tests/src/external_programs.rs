//! Locates external programs. A test lists those it requires in `#[needs(..)]`, and fails if run
//! without them.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Returns the path of a required program.
///
/// # Panics
/// If it is not in `PATH`.
pub fn program(name: &str) -> PathBuf {
    in_path(name).unwrap_or_else(|| panic!("{name} is not installed"))
}

/// Returns the path of an optional program. Prints `remedy` if it is missing.
pub fn find(name: &str, remedy: &str) -> Option<PathBuf> {
    let found = in_path(name);
    if found.is_none() {
        eprintln!("skipped: {name} is missing ({remedy})");
    }
    found
}

fn in_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).map(|dir| dir.join(name)).find(|file| file.is_file())
}

/// The command that installs redis-server, redis-cli and redis-benchmark.
pub const REDIS_REMEDY: &str = "apt-get install redis-server redis-tools";

/// Returns the interpreter of a virtual environment in `base` with `package` installed. The
/// environment is created once and cached.
///
/// # Panics
/// If the package cannot be installed.
pub fn python_with(base: &Path, package: &str) -> PathBuf {
    python_env(base, package, &[package], package)
}

/// Like [`python_with`], but installs exactly the packages in a requirements file. `imports` is a
/// comma-separated list of modules that must be importable.
pub fn python_with_all(base: &Path, requirements: &Path, imports: &str) -> PathBuf {
    let file = requirements.display().to_string();
    // Name the environment by the file's hash, so that changed requirements get a new one.
    let text = std::fs::read(requirements).expect("a file of this repository");
    let name = format!("all-{:08x}", crc32fast::hash(&text));
    python_env(base, &name, &["--no-deps", "-r", &file], imports)
}

fn python_env(base: &Path, name: &str, install: &[&str], imports: &str) -> PathBuf {
    let env = base.join(format!("python-{name}"));
    let python = env.join("bin/python3");
    let import = format!("import {imports}");
    let importable = |python: &Path| quiet(Command::new(python).args(["-c", &import]));
    // CI prepares an environment with all packages while it compiles.
    let made_before = std::env::var_os("CAIRN_PYTHON").map(PathBuf::from);
    if let Some(python) = made_before.filter(|python| importable(python)) {
        return python;
    }
    // Tests in other threads and processes may need the same environment.
    std::fs::create_dir_all(base).expect("a directory for environments");
    let lock = std::fs::File::create(base.join("python.lock")).expect("a lock file");
    lock.lock().expect("the file system has locks");
    if !importable(&python) {
        let pip = ["-m", "pip", "install", "-q", "--disable-pip-version-check"];
        let made = quiet(Command::new("python3").args(["-m", "venv"]).arg(&env))
            && quiet(Command::new(&python).args(pip).args(install));
        let install = install.join(" ");
        assert!(made && importable(&python), "`pip install {install}` fails in {}", env.display());
    }
    python
}

fn quiet(command: &mut Command) -> bool {
    let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}
