"""Tests of the statistics, and a short run that checks the page's structure. See `check`."""

import os
import re
import shutil
import subprocess
import time
import unittest
from pathlib import Path
from tempfile import TemporaryDirectory

from kit import cpu_seconds

from deployments import Program, Setup
from main import ROOT, replace_figures
from measure import rotated
from report import Row, cells, ratio


def run(*options: str) -> tuple[subprocess.CompletedProcess[str], str]:
    """Return a short run's result and its page. It must leave no data behind."""
    with TemporaryDirectory() as own:
        page = Path(own, "page.md")
        words = [Path(__file__).with_name("run"), "--short", "--output", page, "--disk-dir", own]
        result = subprocess.run([*map(str, words), *options], capture_output=True, text=True)
        assert {*os.listdir(own)} <= {page.name}
        return result, page.read_text() if page.exists() else ""


def headings(page: str) -> list[str]:
    return re.findall("^#.*", page, re.MULTILINE)


class Statistics(unittest.TestCase):
    def test_each_server_goes_first_in_turn(self) -> None:
        assert ["".join(rotated([*"abc"], at)) for at in range(4)] == ["abc", "bca", "cab", "abc"]

    def test_ratios_pair_the_rounds_of_the_better_peer(self) -> None:
        own, peers = [10.0, 20, 30], [[20.0, 40, 30], [5.0, 10, 60]]
        assert ratio(own, peers, lower_is_better=False) == "**0.50 ±50%**"
        assert ratio([2.5, 5, 30], peers, lower_is_better=True) == "2.00 ±0%"

    def test_peers_without_an_aof_get_only_a_ratio(self) -> None:
        cairn, redis = Program("Cairn", "", "", True), Program("Redis", "", "", False)
        row = Row("", {Setup(cairn): [4], Setup(redis, "always"): [2], Setup(redis): [5]})
        wanted = {"Cairn": "4.00", "Redis": "2.00", "Ratio": "2.00", "Ratio, no AOF": "**0.80**"}
        assert cells(row) == wanted

    def test_cpu_time_includes_children(self) -> None:
        subprocess.run(["bash", "-c", "for _ in {1..50000}; do :; done"], check=True)
        children = os.times().children_user + os.times().children_system
        before, measured = time.process_time(), cpu_seconds(os.getpid()) - children
        assert before <= measured <= time.process_time()

    def test_only_the_figures_of_the_readme_are_replaced(self) -> None:
        with TemporaryDirectory() as own:
            readme = Path(shutil.copy(ROOT / "README.md", own))
            for figures in ["first figures\n", "second figures\n"]:
                replace_figures(readme, figures)
            text = readme.read_text()
        assert re.findall(r"\w+ figures\n", text) == ["second figures\n"]
        assert headings(text) == headings((ROOT / "README.md").read_text())


class Runs(unittest.TestCase):
    def test_a_short_run_has_the_sections_of_the_manual(self) -> None:
        result, page = run("--redis", "redis-server")
        assert result.returncode == 0, result.stderr
        assert headings(page) == headings((ROOT / "docs/reference/benchmarks.md").read_text())
        assert all("\n|---" in section for section in page.split("\n## ")[2:]), page
        for table in re.findall(r"(?:^\|.*\n)+", page, re.MULTILINE):
            assert len({line.count("|") for line in table.splitlines()}) == 1, table

    def test_a_failed_section_keeps_the_others(self) -> None:
        # No traces are given.
        result, page = run("--only", "traces,databases")
        assert "FAILED: these sections failed: traces\n" in result.stderr
        assert re.search(r"failed here.*## Databases.*\| rollback \| \d", page, re.DOTALL), page

    def test_a_missing_binary_is_reported(self) -> None:
        assert "./absent is missing" in run("--valkey", "./absent")[0].stderr
