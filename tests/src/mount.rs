//! Private file systems for tests, in memory or on loop devices. Requires root.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::process;
use crate::scratch::Scratch;

/// A mounted file system; unmounted when dropped.
#[derive(Debug)]
pub struct Mounted {
    at: PathBuf,
    /// The directory of the mount point and image, if owned.
    _scratch: Option<Scratch>,
}

impl Mounted {
    /// Mounts a tmpfs of `mib` MiB in `scratch`.
    ///
    /// # Errors
    /// If `mount` fails.
    pub fn tmpfs(scratch: Scratch, mib: u64) -> Result<Mounted, String> {
        let at = scratch.path().join("mounted");
        mount(&["-t", "tmpfs", "-o", &format!("size={mib}m"), "cairn"], &at)?;
        Ok(Mounted { at, _scratch: Some(scratch) })
    }

    /// Creates and mounts an `ext4` or `xfs` file system in a sparse file of `mib` MiB in
    /// `scratch`.
    ///
    /// # Errors
    /// If `mkfs` or `mount` fails.
    pub fn create(scratch: Scratch, kind: &str, mib: u64) -> Result<Mounted, String> {
        let file = scratch.path().join("image");
        make(kind, mib, &file)?;
        let at = scratch.path().join("mounted");
        mount(&["-o", "loop", &file.display().to_string()], &at)?;
        Ok(Mounted { at, _scratch: Some(scratch) })
    }

    /// Mounts the image `file` at `at`, creating the mount point if needed.
    ///
    /// # Errors
    /// If `mount` fails.
    pub fn file(file: &Path, at: &Path) -> Result<Mounted, String> {
        mount(&["-o", "loop", &file.display().to_string()], at)?;
        Ok(Mounted { at: at.to_owned(), _scratch: None })
    }

    /// Mounts an overlayfs with its layers in `scratch`.
    ///
    /// # Errors
    /// If `mount` fails.
    pub fn overlay(scratch: Scratch) -> Result<Mounted, String> {
        let mut layers = Vec::new();
        for layer in ["lowerdir", "upperdir", "workdir"] {
            let dir = scratch.path().join(layer);
            std::fs::create_dir(&dir).map_err(|e| format!("{}: {e}", dir.display()))?;
            layers.push(format!("{layer}={}", dir.display()));
        }
        let at = scratch.path().join("mounted");
        mount(&["-t", "overlay", "-o", &layers.join(","), "cairn"], &at)?;
        Ok(Mounted { at, _scratch: Some(scratch) })
    }

    /// Blocks all writes in the kernel until the result is dropped.
    ///
    /// # Errors
    /// If `fsfreeze` fails.
    pub fn freeze(&self) -> Result<Frozen<'_>, String> {
        run("fsfreeze", &["--freeze"], &self.at).map(|()| Frozen(self))
    }

    /// Returns the mount point.
    pub fn at(&self) -> &Path {
        &self.at
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        // Retry: a node that was just killed may keep the mount busy briefly.
        let unmount = || run("umount", &[], &self.at).is_ok();
        if !process::eventually(Duration::from_secs(10), unmount) {
            eprintln!("{} stays mounted", self.at.display());
        }
    }
}

/// Keeps a file system frozen until dropped.
#[derive(Debug)]
pub struct Frozen<'m>(&'m Mounted);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        if let Err(why) = run("fsfreeze", &["--unfreeze"], &self.0.at) {
            eprintln!("{} stays frozen: {why}", self.0.at.display());
        }
    }
}

/// Creates a file system of `kind` in the sparse file `file` of `mib` MiB.
///
/// # Errors
/// If `mkfs` fails.
pub fn make(kind: &str, mib: u64, file: &Path) -> Result<(), String> {
    let made = std::fs::File::create(file).and_then(|file| file.set_len(mib << 20));
    made.map_err(|e| format!("{}: {e}", file.display()))?;
    let options: &[&str] = if kind == "ext4" { &["-q", "-m", "0"] } else { &["-q"] };
    run(&format!("mkfs.{kind}"), options, file)
}

fn mount(args: &[&str], at: &Path) -> Result<(), String> {
    std::fs::create_dir_all(at).map_err(|e| format!("{}: {e}", at.display()))?;
    run("mount", args, at)
}

/// Runs a program with a path as its last argument.
///
/// # Errors
/// The program's standard error, or the spawn error.
pub fn run(program: &str, args: &[&str], last: &Path) -> Result<(), String> {
    let output = Command::new(program).args(args).arg(last).output();
    let output = output.map_err(|e| format!("{program}: {e}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}
