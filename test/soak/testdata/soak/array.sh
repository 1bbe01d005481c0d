#!/bin/bash
# A job array of short tasks, two at a time. It is larger than needed, so its last two tasks only wait.
setup() { unum submit --cpus 0.25 --array 1-5000%2 --out 'out/%a' "$BASH" "$0" array task; }

task() {
  started "$UNUM_TASK"
  running $((4 + DURATION / 2000)) || { touch "last.$UNUM_TASK"; exec sleep infinity; }
  put "$UNUM_TASK" "$UNUM_TASK" 20000 && echo "done $UNUM_TASK" && note progress
}

verify() {
  until last=(last.*) && [ ${#last[@]} = 2 ]; do sleep 1; done
  for i in $(seq "$(printf '%s\n' "${last[@]#last.}" | sort -n | tail -1)"); do
    [ -e "last.$i" ] || { has "$i" "$i" 20000 && equal "output of task $i" "$(tail -1 "out/$i")" "done $i"; }
  done
}
