//! Programs that a machine may lack. A test names them in `#[needs(..)]`, and fails if it is run without them.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A program that a test cannot do without.
///
/// # Panics
/// When it is not in `PATH`.
pub fn program(name: &str) -> PathBuf {
    in_path(name).unwrap_or_else(|| panic!("{name} is not installed"))
}

/// A program that a bench can do without. Prints the `remedy` where it is missing.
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

/// How to get redis-server, redis-cli and redis-benchmark.
pub const REDIS_REMEDY: &str = "apt-get install redis-server redis-tools";

/// The Python of a virtual environment in `base` with `package` installed; made once and kept.
///
/// # Panics
/// When it cannot be installed.
pub fn python_with(base: &Path, package: &str) -> PathBuf {
    python_env(base, package, &[package], package)
}

/// The same with all that a file of requirements names, and nothing else; `imports` are some of its
/// modules, separated by commas.
pub fn python_with_all(base: &Path, requirements: &Path, imports: &str) -> PathBuf {
    let file = requirements.display().to_string();
    // A changed list makes another environment.
    let text = std::fs::read(requirements).expect("a file of this repository");
    let name = format!("all-{:08x}", crc32fast::hash(&text));
    python_env(base, &name, &["--no-deps", "-r", &file], imports)
}

fn python_env(base: &Path, name: &str, install: &[&str], imports: &str) -> PathBuf {
    let env = base.join(format!("python-{name}"));
    let python = env.join("bin/python3");
    let import = format!("import {imports}");
    let importable = |python: &Path| quiet(Command::new(python).args(["-c", &import]));
    // CI makes one with everything while it compiles.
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
