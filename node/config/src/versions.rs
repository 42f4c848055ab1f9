//! This build's protocol and format versions, for `cairn --version`.

use std::sync::OnceLock;

use cairn_engine::ENGINE_VERSION;
use cairn_protocol::cluster::envelope;
use cairn_store::layout::{backup, log, pool};

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Sets the commit that [`text`] shows. Only the binary's own crate knows it, so that a commit
/// recompiles nothing else.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// Returns one line per version that determines whether two builds can share data or a cluster.
pub fn text() -> String {
    format!(
        "{} ({})\n\
         node protocol {}, features {:#x}\n\
         log format {}, features {}\n\
         pool format {}, features {}\n\
         backup format {}, features {:#x}\n\
         engine {ENGINE_VERSION}",
        env!("CARGO_PKG_VERSION"),
        COMMIT.get().unwrap_or(&"unknown commit"),
        envelope::VERSION,
        envelope::FEATURES,
        log::VERSION,
        masks(log::COMPAT, log::INCOMPAT, log::RO_COMPAT),
        pool::VERSION,
        masks(pool::COMPAT, pool::INCOMPAT, pool::RO_COMPAT),
        backup::VERSION,
        backup::INCOMPAT,
    )
}

fn masks(compat: u32, incompat: u32, ro_compat: u32) -> String {
    format!("compat {compat:#x}, incompat {incompat:#x}, ro_compat {ro_compat:#x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_the_compatibility_versions() {
        let text = text();
        let protocol =
            format!("\nnode protocol {}, features {:#x}\n", envelope::VERSION, envelope::FEATURES);
        assert!(text.starts_with(env!("CARGO_PKG_VERSION")) && text.contains(&protocol), "{text}");
        assert_eq!(masks(1, 2, 0x30), "compat 0x1, incompat 0x2, ro_compat 0x30");
    }
}
