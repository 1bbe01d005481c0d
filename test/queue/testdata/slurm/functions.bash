# Functions for the cases in this directory. They use only Slurm's commands, so they run on both systems.

# await COMMAND... repeats a command until it succeeds. After 150 seconds it ends the case, also from a subshell.
await() {
  local end=$((SECONDS + 150)) pause=1
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < end)) || { echo "never succeeded: $*" >&2; kill $$; exit 1; }
    sleep "$((pause / 10)).$((pause % 10))"
    ((pause += pause < 10))
  done
}

# Slurm briefly refuses to change a job that it is entering into its database, and asks for another try.
scontrol() {
  local code said
  while { said=$(command scontrol "$@" 2>&1 >&3); code=$?; } 3>&1; [[ $said == *'the DB index is being set'* ]]; do sleep 0.2; done
  [ -z "$said" ] || echo "$said" >&2
  return $code
}

# try COMMAND... also prints the command's exit code.
try() { "$@"; echo "exit $?"; }

# submit ARG... prints the ID of a new job. A refusal ends the case.
submit() { sbatch --parsable "$@" || kill $$; }

# script FILE writes its input to an executable file for bash.
script() { { echo '#!/bin/bash'; cat; } >"$1"; chmod +x "$1"; }

prints() { [ "$("${@:2}")" = "$1" ]; }

# shows IDS FORMAT TEXT waits until squeue prints the text.
shows() { await prints "$3" squeue -h -j "$1" -o "$2"; }

# running IDS waits until the jobs run, and sacct knows it.
running() { await prints RUNNING states "$1"; }
states() { sacct -nP -j "$1" -o JobID,State | cut -d'|' -f2 | sort -u; }

# finish IDS waits until the jobs and their steps have ended, and sacct knows it.
finish() { await prints '' squeue -h -j "$1,$1"; await ended "$1"; }
ended() { local s; s=$(states "$1") && [[ $s && ! $s =~ PENDING|RUNNING|REQUEUED|COMPLETING ]]; }

# recorded IDS waits until sacct has all fields. For up to five seconds, Slurm lacks a new job's name and array.
recorded() { await named "$1"; }
named() { local s; s=$(sacct -XnP -j "$1" -o JobName) && [[ $s && $s != *allocation* ]]; }

# tasks ID N waits until sacct has that many lines for an array.
tasks() { await prints "$2" lines sacct -XnP -j "$1"; }
lines() { "$@" | wc -l; }

# outcome IDS [OPTION...] waits until the jobs have ended and are recorded, and prints how the jobs and steps ended.
outcome() { finish "$1"; recorded "$1"; sacct -nP -o JobID,State,ExitCode -j "$@"; }

# batch ARG... runs a job, and prints its output and outcome. It leaves the job's ID in $id.
batch() { id=$(submit -o out -e err "$@"); finish "$id"; cat out; cat err >&2; sacct -nP -o JobID,State,ExitCode -j "$id"; }

# held ARG... prints the ID of a new job that is held.
held() { submit --hold -o /dev/null "$@" --wrap true; }

# gated ARG... prints the ID of a new job that runs until the file "go" exists.
gated() { submit -o /dev/null "$@" --wrap 'until [ -e go ]; do sleep 0.5; done'; }

# minutes FROM TO prints the time between two timestamps, to the nearest five minutes.
minutes() { echo "$((($(date -d "$2" +%s) - $(date -d "$1" +%s) + 150) / 300 * 5)) minutes"; }

# fields KEY... picks from the output of scontrol show.
fields() { local all key; all=$(tr -s ' \n' '\n'); for key; do grep "^$key=" <<<"$all" || echo "no $key"; done; }

# vars NAME... prints variables of Slurm, without their prefix. Jobs of bash can call it too.
vars() { local name full line=; for name; do full=SLURM_$name; line+=" $name=${!full-unset}"; done; echo "${line# }"; }
export -f vars
