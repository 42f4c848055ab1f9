//! Lua's string hash. Colliding keys are stored in insertion order, so `pairs` reveals collisions.

use super::eval_fresh;

#[test]
fn strings_that_differ_in_a_few_bytes_do_not_collide() {
    // At these lengths, stock Lua's hash skips the first four bytes.
    for len in [128, 256, 288, 4096] {
        let script = format!(
            "local t, tail, neighbours, last = {{}}, ('x'):rep({len} - 4), 0, 0
             for i = 1000, 2999 do t[i .. tail] = i end
             for _, i in pairs(t) do
                 if math.abs(i - last) == 1 then neighbours = neighbours + 1 end
                 last = i
             end
             return neighbours"
        );
        let reply = eval_fresh(&script);
        let neighbours: u32 =
            reply.trim_matches(|c: char| !c.is_ascii_digit()).parse().expect(&reply);
        assert!(neighbours < 500, "{neighbours} of 2000 keys of {len} bytes");
    }
}

/// The order is that of redis-server 8.8.
#[test]
fn long_key_order_matches_redis() {
    let script = "local t, order = {}, ''
                  for i = 0, 9 do t[i .. ('x'):rep(63)] = i end
                  for _, i in pairs(t) do order = order .. i end
                  return order";
    assert_eq!(eval_fresh(script), "$10\\r\\n8967014523\\r\\n");
}
