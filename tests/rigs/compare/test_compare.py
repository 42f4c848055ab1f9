"""Tests of the statistics, and a short run that checks the page's structure. See `check`."""

import os
import re
import socket
import subprocess
import time
import unittest
from pathlib import Path
from tempfile import TemporaryDirectory
from xml.etree import ElementTree

from measure import Sample, rotated
from open_loop import is_sustained
from plot import Curve, draw
from report import P99, THROUGHPUT
from servers import HOST, cpu_seconds


def samples(*values: int) -> list[Sample]:
    return [Sample(value, 0, value, value, value, 1) for value in values]


def run(*options: str) -> subprocess.CompletedProcess[str]:
    rig = [str(Path(__file__).with_name("run")), "--short", "--cairn", os.environ["CAIRN_BIN"]]
    return subprocess.run([*rig, *options], capture_output=True, text=True)


class Statistics(unittest.TestCase):
    def test_each_server_goes_first_in_turn(self) -> None:
        assert ["".join(rotated([*"abc"], at)) for at in range(4)] == ["abc", "bca", "cab", "abc"]

    def test_the_median_round_decides_whether_a_rate_is_sustained(self) -> None:
        assert is_sustained(1000, samples(100, 950, 1000))
        assert not is_sustained(1000, samples(949, 949, 1000))

    def test_ratios_pair_the_rounds_of_the_better_peer(self) -> None:
        own, peers = samples(10, 20, 30), [samples(20, 40, 30), samples(5, 10, 60)]
        assert THROUGHPUT.ratio(own, peers) == "0.50 (0.50-1.00)"
        assert P99.ratio(own, peers) == "2.00 (0.50-2.00)"

    def test_cpu_time_includes_children(self) -> None:
        subprocess.run(["bash", "-c", "for _ in {1..50000}; do :; done"], check=True)
        children = os.times().children_user + os.times().children_system
        before, measured = time.process_time(), cpu_seconds(os.getpid()) - children
        assert before <= measured <= time.process_time()

    def test_a_curve_can_be_empty(self) -> None:
        ElementTree.fromstring(draw("title", [Curve("<old>", 0, 0, [], is_saturated=True)]))


class Runs(unittest.TestCase):
    def test_a_short_run_writes_the_page_and_removes_its_data(self) -> None:
        with TemporaryDirectory() as own:
            result = run("--redis", "redis-server", "--output", own, "--disk-dir", own)
            assert result.returncode == 0, result.stderr
            page = Path(own, "comparison.md").read_text()
            plots = re.findall(r"\((\S+\.svg)\)", page)
            assert {*os.listdir(own)} == {"comparison.md", *plots}
            for plot in plots:
                assert ElementTree.parse(Path(own, plot)).findall(".//{*}polyline")
        assert (len(plots), page.count("\n## "), page.count("÷ better peer")) == (4, 9, 8), page
        # No round trip is short enough for the second rate.
        assert "| not sustained" in page
        for table in re.findall(r"(?:^\|.*\n)+", page, re.MULTILINE):
            assert len({line.count("|") for line in table.splitlines()}) == 1, table

    def test_a_missing_binary_is_reported(self) -> None:
        assert "./absent is missing" in run("--valkey", "./absent").stderr

    def test_a_busy_port_is_reported(self) -> None:
        with socket.create_server((HOST, 21001)):
            assert "FAILED: port 21001" in run().stderr
