"""What simulated processes run on: virtual time, event loops, disks, engines and the network."""
