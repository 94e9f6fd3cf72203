"""The parts of `rmb-peer tunnels`: `entries` reads the tables, `servers` starts one, and `runner` supervises them."""
