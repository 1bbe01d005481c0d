#!/bin/bash
# A detached and a submitted job that the balancer may move. Each computes powers, and keeps a file in its first node's /tmp.
# They are mostly idle. Now and then one computes without a pause and has its node crowded, until the balancer moves it.
setup() { for node in n1 n2 n3; do unum run --detach --on $node "$0" movable crowd; done; }

# crowd computes while a job asks for that on this node. It is a job, because the balancer attributes load to jobs.
crowd() {
  local end
  while running 1; do
    end=$((SECONDS + 30)) # the job may be unable to withdraw its request
    while [ -e "$SOAK/crowd.$HOSTNAME" ] && ((SECONDS < end)); do :; done
    ((SECONDS < end)) || rm -f "$SOAK/crowd.$HOSTNAME"
  done
}

# Unum must not replace these jobs, because the shells on a node can lose their changes with a moved job that is replaced.
# The report judges a job's failure, and a new job continues.
run() {
  local how=(run --detach) first=0 n=0 unit id why
  [ "$HOSTNAME" = n1 ] || how=(submit --no-restart --cpus 0.25) first=45
  while running 1; do
    unum ps >/dev/null 2>&1 || continue # a job needs a daemon to begin
    unit=${how[0]}-$((++n))
    id=$(try unum "${how[@]}" --movable --name movable "$BASH" "$0" movable compute "$unit" $first) || exit
    echo "$id" >>"$SOAK/movable.ids"
    why=$(unum wait "$id" 2>&1) && return
    note failed "job $id: exit code $?: $why"
  done
  return 0
}

# compute UNIT SECONDS is first busy after that time.
compute() {
  UNUM_NODE=$(uname -n)
  started "$1"
  local x=1 steps=0 n=0 moves=0 busy=$((SECONDS + $2)) file
  file=$(mktemp) && exec 4>>"$file" || exit
  while running 2; do
    step 1000
    if ((SECONDS >= busy)); then
      provoke
      busy=$((SECONDS + (moves ? 180 : 20)))
    fi
    echo $((++n)) >&4 || note error "cannot append line $n"
    equal "power $steps" $x "$(power $steps)" && same "$file" <(seq $n) && ((moves)) && note progress
  done
  return 0
}

# step N advances the computation, and succeeds if the job has moved meanwhile.
step() {
  local i here
  for ((i = 0; i < $1; i++)); do ((x = x * 48271 % 2147483647, ++steps)); done
  here=$(uname -n)
  [ "$here" != "$UNUM_NODE" ] || return
  UNUM_NODE=$here moves=$((moves + 1))
  note migrated
}

# provoke keeps the job busy on a crowded node, and for a while after each move, so that it could bounce.
provoke() {
  local request=$SOAK/crowd.$UNUM_NODE end=$((SECONDS + 20))
  : >"$request"
  while ((SECONDS < end)) && running 0; do
    step 50000 && end=$((SECONDS + 8)) && rm -f "$request"
  done
  rm -f "$request"
}

# power N prints what N steps must yield, by repeated squaring.
power() {
  local e base=48271 result=1
  for ((e = $1; e; e >>= 1)); do ((result = e & 1 ? result * base % 2147483647 : result, base = base * base % 2147483647)); done
  echo $result
}

verify() {
  [[ $(xargs -n1 unum why <"$SOAK/movable.ids") = *"the balancer found it cheaper"* ]] || note error "the balancer has moved no job"
}
