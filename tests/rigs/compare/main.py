"""Compares Cairn with Redis and Valkey, and writes the manual's comparison page."""

import argparse
import math
import os
import platform
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import closed_loop
from measure import Bench
from open_loop import SCENARIOS, SUSTAINED_SHARE
from report import Section
from servers import MAX_NODES, Program, RigError, check_port

HERE = Path(__file__).resolve().parent
GROUPS = {
    "plots": [scenario.name for scenario in SCENARIOS],
    "standalone": [*closed_loop.COMMANDS],
    "cache": [*closed_loop.CACHES],
    "cluster": ["replicated", "shards"],
}
GROUPS["table"] = GROUPS["standalone"] + GROUPS["cache"] + GROUPS["cluster"]
PARTS = GROUPS["plots"] + GROUPS["table"]
RATES = "2000,5000,10000,20000,40000,80000"
SIGNALS = signal.SIGINT, signal.SIGTERM, signal.SIGHUP


def positive(parse: Callable[[str], float]) -> Callable[[str], float]:
    def number(text: str) -> float:
        if not 0 < parse(text) < math.inf:
            raise argparse.ArgumentTypeError(f"{text} is not a positive number")
        return parse(text)

    return number


def rates(text: str) -> list[float]:
    return sorted(set(map(positive(int), text.split(","))))


def parts(text: str) -> list[str]:
    names = [part for name in text.split(",") for part in GROUPS.get(name, [name])]
    if not set(names) <= set(PARTS):
        raise argparse.ArgumentTypeError(f"choose from {', '.join([*GROUPS, *PARTS])}")
    return names


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/rigs/compare/run", description=__doc__)
    add = parser.add_argument
    add("--cairn", action="append", required=True, metavar="[LABEL=]BIN", help="may be repeated")
    add("--redis", metavar="BIN")
    add("--valkey", metavar="BIN")
    add("--only", type=parts, action="extend", help=f"any of {', '.join([*GROUPS, *PARTS])}")
    add("--build", metavar="TEXT", help="how Cairn was built, to be stated on the page")
    add("--short", action="store_true", help="tiny defaults, to test the rig")
    for flag, parse, default, meaning in [
        ("--rounds", positive(int), "3", "measurements per figure"),
        ("--seconds", positive(float), "0.6", "duration of a measurement"),
        ("--rates", rates, RATES, "requests per second in the plots"),
        ("--cache-mb", positive(int), "64", "size of the full caches"),
        ("--turnovers", positive(float), "1", "capacities to evict before measuring a cache"),
        ("--memory-dir", Path, "/dev/shm", "a directory on tmpfs"),
        ("--disk-dir", Path, "/var/tmp", "a directory on the disk to measure"),
        ("--port", positive(int), "21000", "the first port; each binary needs nine"),
    ]:
        add(flag, type=parse, default=default, help=f"{meaning} ({default})")
    output = parser.add_mutually_exclusive_group()
    output.add_argument("--print", action="store_true", help="write no files")
    output.add_argument("--output", type=Path, metavar="DIR", help="write the page and plots here")
    if parser.parse_args().short:
        parser.set_defaults(
            rounds=1, seconds=0.05, rates="100,5000000", cache_mb=16, turnovers=0.01
        )
    return parser.parse_args()


def output_of(*words: str | Path) -> str:
    return subprocess.check_output(words, text=True, timeout=30).strip()


def find_program(label: str, name: str, is_cairn: bool) -> Program:
    path = shutil.which(name)
    if not path:
        raise RigError(f"{label}: {name} is missing or not executable")
    version = re.search(r"^cairn (.+)" if is_cairn else r" v=(\S+)", output_of(path, "--version"))
    if not version:
        raise RigError(f"{name} is not a {'Cairn' if is_cairn else label} server")
    return Program(label, os.path.abspath(path), version[1], is_cairn)


def file_system(directory: Path) -> str:
    if not directory.is_dir():
        raise RigError(f"{directory} is not a directory")
    return output_of("df", "--output=fstype", directory).split()[-1]


def prepare(options: argparse.Namespace) -> Bench:
    builds = [it.split("=", 1) if "=" in it else ("Cairn", it) for it in options.cairn]
    peers = [("Redis", options.redis), ("Valkey", options.valkey)]
    programs = [find_program(label, name, is_cairn=True) for label, name in builds]
    programs += [find_program(label, name, is_cairn=False) for label, name in peers if name]
    if len({program.label for program in programs}) < len(programs):
        raise RigError("give each build its own label: --cairn LABEL=BIN")
    in_memory = [file_system(it) == "tmpfs" for it in (options.memory_dir, options.disk_dir)]
    if in_memory != [True, False] and not options.short:
        raise RigError("--memory-dir must be on tmpfs, and --disk-dir must not")
    modes = max(len(scenario.peer_modes) for scenario in SCENARIOS)
    for offset in range(len(programs) * modes * MAX_NODES):
        check_port(options.port + offset)
    return Bench(
        programs,
        rounds=options.rounds,
        seconds=options.seconds,
        rates=options.rates,
        cache_mb=options.cache_mb,
        turnovers=options.turnovers,
        preload=1000 if options.short else 300_000,
        memory_dir=options.memory_dir,
        disk_dir=options.disk_dir,
        port=options.port,
    )


def method(bench: Bench, build: str | None) -> str:
    model = re.search(r"model name\s*: (.+)", Path("/proc/cpuinfo").read_text())
    ram_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    versions = [
        f"{it.label} {it.version}" + (f" ({build})" if build and it.is_cairn else "")
        for it in bench.programs
    ]
    template = (HERE / "method.txt").read_text()
    return template.format(
        machine=f"{len(os.sched_getaffinity(0))} cores ({model[1] if model else 'unknown model'}), "
        f"{ram_gib:.0f} GiB of RAM, Linux {platform.release().partition('-')[0]}",
        versions=", ".join(versions),
        memory=file_system(bench.memory_dir),
        disk=file_system(bench.disk_dir),
        rounds=bench.rounds,
        seconds=bench.seconds,
        sustained=SUSTAINED_SHARE,
    )


def sections(bench: Bench, wanted: list[str]) -> Iterator[Section]:
    yield from (scenario.run(bench) for scenario in SCENARIOS if scenario.name in wanted)
    if names := [name for name in closed_loop.COMMANDS if name in wanted]:
        yield closed_loop.standalone(bench, names)
    if names := [name for name in closed_loop.CACHES if name in wanted]:
        yield closed_loop.full_cache(bench, names)
    if "replicated" in wanted:
        yield closed_loop.replicated(bench)
    if "shards" in wanted:
        yield closed_loop.sharded(bench)


def compare(options: argparse.Namespace) -> None:
    bench, start, output = prepare(options), time.monotonic(), options.output
    if output:
        output.mkdir(parents=True, exist_ok=True)
    elif options.redis and options.valkey and not (options.only or options.short or options.print):
        output = HERE.parents[2] / "docs/reference"
    else:
        print("Printing only; use --output DIR to write a page and plots.", file=sys.stderr)
    files = {"comparison.md": method(bench, options.build)}
    for section in sections(bench, options.only or PARTS):
        print(section, flush=True)
        print(f"[{time.monotonic() - start:.0f} s] {section.title}: done", file=sys.stderr)
        files["comparison.md"] += f"\n{section}"
        files |= section.plots
    if output:
        for name, text in files.items():
            (output / name).write_text(text, encoding="utf-8")
        print(f"Wrote {output / 'comparison.md'}", file=sys.stderr)


def interrupt(number: int, _frame: object) -> None:
    # A second Ctrl-C must not interrupt the cleanup.
    for other in SIGNALS:
        signal.signal(other, signal.SIG_IGN)
    sys.exit(128 + number)


def main() -> None:
    for number in SIGNALS:
        signal.signal(number, interrupt)
    try:
        compare(parse_options())
    except (RigError, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"FAILED: {error}")


if __name__ == "__main__":
    main()
