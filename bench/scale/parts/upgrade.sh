# shellcheck shell=bash
# The conversion of a store of GB gigabytes, 500 by default, that has no index yet: building its index, and the
# first inventory, which a restart interrupts half-way. The blocks are holes, and no file refers to them.

gb=${GB:-500}
blocks=$((gb * 950))
loaded() { on n1 'test -e /unum/file' && [ "$(metric n1 unum_segment_blocks)" -gt "$blocks" ]; }
claimed() { metric n1 unum_block_claims_read_total; }
# reached N succeeds once the daemon has looked at so many claims. It pauses, because reading the metrics costs CPU too.
reached() { sleep 2 && [ "$(claimed)" -ge "$1" ]; }

up --nodes 1 --disk-size "$((2 + gb / 1000))G"
on n1 'head -c 2M /dev/urandom > /unum/file && sync /unum/file'
on n1 'rm /var/lib/unum/blocks/unaltered' # as in a store from before the index
fill released "$gb"
await $((60 + gb / 10)) loaded
built=$(cpu)
row "$gb GB without an index: CPU and memory to build the index" "$built ms; $(metric n1 process_resident_memory_bytes 9.537e-7) MiB"

began=$SECONDS
await $((600 + gb)) reached $((blocks / 2))
spent=$(($(cpu) - built)) before=$(claimed)
lab restart n1 >/dev/null 2>&1
await $((600 + gb)) eval "sleep 2 && lab logs n1 | grep -c 'block store compared with its claims' >/dev/null"
row "its first inventory: time; CPU; pieces looked at, of $(metric n1 unum_segment_blocks)" "$((SECONDS - began)) s; $((spent + $(cpu))) ms; $((before + $(claimed)))"
