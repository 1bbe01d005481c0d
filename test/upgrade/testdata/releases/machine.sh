# shellcheck shell=bash
# Functions for the machines n2 to n5 of a lab, on which a sample cluster is made or opened.
# The daemons get the same addresses and the same date each time, so certificates and logins never expire.

addr=192.0.2.$(hostname | tr -dc 0-9)

# prepare OFFSET: adds the address, and shifts the daemon's clock by OFFSET seconds.
prepare() {
	ip addr add "$addr/24" dev eth0
	printf 'wall=%ds\n' "$1" >/run/clock
}

# daemon up|join ARG...
daemon() {
	UNUM_CLOCK_FILE=/run/clock unum "$@" -d --addr "$addr:7400" --log-file /run/unum.log
}

# describe DIR...: lists files with their attributes and checksums.
describe() {
	find "$@" -printf '%p %y %m' -type f -printf ' %n %s %T@' , -printf ' %l\n' | LC_ALL=C sort
	find "$@" -type f -exec sha256sum {} + | LC_ALL=C sort
}

# describe_storage: describes the files that a sample's storage.txt lists. The first release had no snapshots.
describe_storage() {
	local snapshot=/unum/cold/.snapshot/kept
	[ -d $snapshot ] || snapshot=
	describe /unum/cold ${snapshot:+"$snapshot"} /unum/site
}
