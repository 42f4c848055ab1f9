//! Finds cycles in a directed graph with labelled edges.

use std::collections::VecDeque;

/// A node and an edge's label.
type Edge = (usize, &'static str);

pub(super) struct Graph(Vec<Vec<Edge>>);

impl Graph {
    pub(super) fn new(nodes: usize) -> Graph {
        Graph(vec![Vec::new(); nodes])
    }

    /// Adds an edge, unless it is a self-loop.
    pub(super) fn add(&mut self, from: usize, to: usize, label: &'static str) {
        if from != to {
            self.0[from].push((to, label));
        }
    }

    /// Returns the nodes of a short cycle, each with the label of its edge to the next.
    pub(super) fn cycle(&self) -> Option<Vec<Edge>> {
        let start = self.node_on_cycle()?;
        let mut parents: Vec<Option<Edge>> = vec![None; self.0.len()];
        let mut queue = VecDeque::from([start]);
        while let Some(from) = queue.pop_front() {
            for &(to, label) in &self.0[from] {
                if parents[to].is_none() {
                    parents[to] = Some((from, label));
                    queue.push_back(to);
                }
            }
        }
        let previous = |edge: &Edge| if edge.0 == start { None } else { parents[edge.0] };
        let mut cycle: Vec<Edge> = std::iter::successors(parents[start], previous).collect();
        cycle.reverse();
        Some(cycle)
    }

    /// Searches depth first, without recursion: paths are as long as the history.
    fn node_on_cycle(&self) -> Option<usize> {
        let mut unvisited: Vec<_> = self.0.iter().map(|edges| edges.iter()).collect();
        let mut is_on_path = vec![false; self.0.len()];
        for root in 0..self.0.len() {
            let mut path = vec![root];
            while let Some(&node) = path.last() {
                is_on_path[node] = true;
                match unvisited[node].next() {
                    Some(&(to, _)) if is_on_path[to] => return Some(to),
                    Some(&(to, _)) => path.push(to),
                    None => {
                        is_on_path[node] = false;
                        path.pop();
                    }
                }
            }
        }
        None
    }
}
