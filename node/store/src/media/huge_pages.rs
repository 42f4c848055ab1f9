//! Huge pages for tmpfs files, which halve the time of a random access.
//!
//! tmpfs uses them only with a rarely set mount option, but Linux 6.1 and later can collapse pages
//! on demand. Without a free huge page the kernel would compact memory, which is slow, so the
//! request is skipped then.

use super::mmap::Map;

/// Size of a huge page, in bytes.
pub(crate) const HUGE_PAGE_BYTES: u64 = 2 << 20;
/// Free huge pages required before requesting one.
const MIN_FREE_PAGES: u64 = 32;
/// Column of huge-page-sized blocks in `/proc/buddyinfo`, counting "Node 0, zone Normal".
const COLUMN: usize = 4 + 9;

/// Converts a mapped tmpfs range to huge pages. Only aligned 2 MiB parts that already contain an
/// allocated page are converted.
pub(crate) fn collapse(map: &Map, offset: u64, len: u64) {
    const MADV_COLLAPSE: libc::c_int = 25;
    let first = offset.next_multiple_of(HUGE_PAGE_BYTES);
    for at in (first..)
        .step_by(HUGE_PAGE_BYTES as usize)
        .take_while(|at| at + HUGE_PAGE_BYTES <= offset + len)
    {
        if !enough_are_free() {
            return;
        }
        map.advise(at, HUGE_PAGE_BYTES, MADV_COLLAPSE);
    }
}

fn enough_are_free() -> bool {
    std::fs::read_to_string("/proc/buddyinfo").is_ok_and(|text| count(&text) >= MIN_FREE_PAGES)
}

/// Counts the free huge pages.
fn count(buddyinfo: &str) -> u64 {
    let of_zone = |line: &str| {
        let blocks = line.split_ascii_whitespace().skip(COLUMN);
        // Each column has blocks twice as large as the one before it.
        blocks
            .zip(0..)
            .filter_map(|(count, order)| Some(count.parse::<u64>().ok()? << order))
            .sum::<u64>()
    };
    buddyinfo.lines().map(of_zone).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::media::mmap::Sharing;

    #[test]
    fn counts_what_is_free_in_all_zones() {
        let dma = "Node 0, zone      DMA      0      0      0      0      0      0      0      0      1      1      3 ";
        let normal = "Node 0, zone   Normal   1432   1392   2128   1755    808    456    312    215    107     25    513 ";
        assert_eq!(count(dma), 1 + 2 * 3);
        assert_eq!(count(&format!("{dma}\n{normal}\n")), 1 + 2 * 3 + 25 + 2 * 513);
        assert_eq!(count("nothing of the kind"), 0);
    }

    #[test]
    fn collapse_preserves_contents() {
        let file = tempfile::NamedTempFile::new_in("/dev/shm").expect("a file");
        let (file, len) = (file.as_file(), 3 * HUGE_PAGE_BYTES);
        file.set_len(len).expect("its length");
        let map = Map::reserve(len as usize, HUGE_PAGE_BYTES as usize).expect("addresses");
        map.map(file, 0, len, Sharing::Shared).expect("mapped");
        // SAFETY: the whole range is mapped, and nobody else uses it.
        let bytes = unsafe { std::slice::from_raw_parts_mut(map.base(), len as usize) };
        for at in (0..len as usize).step_by(5000) {
            bytes[at] = at as u8;
        }
        collapse(&map, 100, len - 100);
        assert!((0..len as usize).step_by(5000).all(|at| bytes[at] == at as u8));
    }
}
