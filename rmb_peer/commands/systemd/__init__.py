"""The parts of `rmb-peer service`: what a service runs, programs that were started by hand, and `systemctl`."""
