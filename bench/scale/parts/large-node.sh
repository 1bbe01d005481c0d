# shellcheck shell=bash disable=SC2154
# One node whose store is as large as each of the sizes in TB, "20 100" by default. It starts from the format of release 0.3.
# Each terabyte takes 180 MB of disk and about five seconds.

# creating DIR prints the daemon's CPU milliseconds for 1,000 new files.
creating() {
  local before
  before=$(metric n1 process_cpu_seconds_total 1000)
  on n1 "mkdir /unum/$1 && cd /unum/$1 && for i in \$(seq 1000); do echo x > \$i; done; sync ."
  echo $(($(metric n1 process_cpu_seconds_total 1000) - before))
}
# The node's first collection would drop the synthetic blocks, so each step follows the last without delay.
loaded() { [ "$(metric n1 unum_segment_recovery_seconds 1e6)" -gt 0 ] && [ "$(metric n1 unum_segment_blocks)" -gt $((tb * 900000)) ]; }

first_tb='' first_memory=''
for tb in ${TB:-20 100}; do
  up --nodes 1 --disk-size "$((2 + tb))G"
  on n1 'head -c 2M /dev/urandom > /unum/open && sync /unum/open'
  sum=$(on n1 'cksum < /unum/open')
  empty=$(creating empty)
  on n1 "$work/scale store /var/lib/unum/blocks ${tb}000 && sync -f /var/lib/unum"

  rm -f "$work/held" "$work/read"
  on n1 "exec 3< /unum/open; touch $work/held; until [ -e $work/read ]; do sleep 0.2; done; dd iflag=nocache count=0 status=none <&3; cksum <&3" >"$work/sum" &
  holder=$!
  await 30 test -e "$work/held"
  began=$SECONDS
  lab restart n1 >/dev/null
  await $((60 + 60 * tb)) loaded
  took=$((SECONDS - began)) cpu=$(metric n1 process_cpu_seconds_total) memory=$(metric n1 process_resident_memory_bytes 9.537e-7)
  row "$tb TB: time, CPU and memory of the first start, which builds the index" "$took s; $cpu s; $memory MiB"

  lab restart n1 >/dev/null
  await 60 loaded
  touch "$work/read"
  files=fail
  if wait $holder && [ "$(cat "$work/sum")" = "$sum" ]; then files=survive; fi
  cpu=$(metric n1 process_cpu_seconds_total 1000) memory=$(metric n1 process_resident_memory_bytes 9.537e-7)
  row "$tb TB: CPU to restart; memory; open files" "$cpu ms; $memory MiB; $files" "2 s; 400 MiB; survive"
  row "$tb TB against an empty node: CPU for each new file" "$(ratio "$(creating full)" "$empty")" "1.2 times"
  loaded || { echo "the synthetic blocks were collected during the measurement" >&2; exit 1; }
  if [ -z "$first_tb" ]; then
    first_tb=$tb first_memory=$memory
  else
    row "$tb TB against $first_tb TB: memory" "$(ratio "$memory" "$first_memory")" "1.5 times"
  fi
  down
done
