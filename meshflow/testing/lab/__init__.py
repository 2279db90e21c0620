"""Several hosts on one machine, for tests, benchmarks and chaos.

`spaces` holds the namespaces of one host, `hosts` makes a lab of hosts on a switch, and `nodes` starts a mesh in it.
`lines` puts a host far away, `firewalls` closes its ports or puts it behind NAT, and `ssh` lets hosts log in.
"""
