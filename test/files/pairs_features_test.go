package files

import (
	"fmt"
	"regexp"
	"strings"
)

// A volumeFeature is something that a volume has, or that is done to it. Its scripts run in the root of the volume $v,
// which has a file named source. The files out.* first hold "old", and are then overwritten with copies of source.
type volumeFeature struct {
	name   string
	enable string
	// before and after surround the overwriting, and check the feature's promise.
	before, after func(viewLab, []site)
	// probe tries what else an access must be able to do there.
	probe func(viewLab, site, access) error
}

// everywhere returns a step that runs a script at each site.
func everywhere(node, script string) func(viewLab, []site) {
	return func(l viewLab, sites []site) {
		for _, s := range sites {
			if err := l.at(s, node, script); err != nil {
				l.T.Errorf("%s: %v", s.volume, err)
			}
		}
	}
}

// newSource writes a file that is too large to be stored inline, and shares no block with another volume.
const newSource = "head -c 40000 /dev/urandom | basenc --base16 >source; sync source\n"

const allCopied = `for f in out.*; do cmp source $f; done`

// volumeFeatures are in the order of their steps before. Their steps after run in reverse.
var volumeFeatures = []volumeFeature{
	{name: "compression", enable: "UNUM volume set $v --compress; " + newSource},
	{name: "erasure coding", enable: "UNUM volume set $v --ec 2+1",
		before: everywhere("n1", `until UNUM volume list | grep " $v .* 2+1  "; do sleep 1; done`)},
	{name: "nested volumes", enable: "UNUM volume create $v-inner --at $PWD/inner; chown 1000 inner",
		probe: func(l viewLab, s site, a access) error { return l.copy(s, a, "source", "inner/"+a.output()) },
		after: everywhere("n2", "cmp source inner/out.cp")},
	{name: "snapshots",
		before: everywhere("n1", "UNUM volume snapshot $v old"),
		probe: func(l viewLab, s site, a access) error {
			return l.copy(s, a, ".snapshot/old/source", "past."+a.output())
		},
		after: everywhere("n2", `UNUM volume snapshot $v new; UNUM volume restore $v old; test "$(sort -u out.*)" = old
			cd .snapshot/new; `+allCopied)},
	{name: "send and receive",
		before: everywhere("n1", "UNUM volume snapshot $v base; UNUM volume send $v --snapshot base | UNUM volume receive $v-copy"),
		after:  everywhere("n1", "UNUM volume send $v --since base | UNUM volume receive $v-copy; diff -r -x inner . /unum/$v-copy")},
	{name: "backups", after: everywhere("n1", `test -d /tmp/backup || UNUM backup create /tmp/backup
		UNUM backup restore /tmp/backup --volume $v --as $v-restored --to /unum/$v-restored; diff -r -x inner . /unum/$v-restored`)},
	{name: "quotas", enable: "UNUM volume set $v --quota 4MiB; head -c 3M /dev/urandom >large; sync large", probe: exceedQuota},
	{name: "session volumes", enable: "UNUM volume set $v --semantics session",
		before: everywhere("n2", `for f in out.*; do
			mkfifo /run/$v.$f; exec 3<$f; (exec >/dev/null 2>&1; cat <&3 >/run/$v.$f) &
		done`),
		after: everywhere("n2", `for reader in /run/$v.out.*; do test "$(cat $reader)" = old; done`)},
	{name: "offline work", enable: "UNUM volume set $v --offline yes; echo old >out.away; chown 1000 out.away",
		before: whileAway("cp source out.away"), after: whileAway(allCopied)},
}

var noSpace = regexp.MustCompile(`(?i)no space|quota|error: 507`)

func exceedQuota(l viewLab, s site, a access) error {
	defer l.at(s, "n1", "rm -f excess.*; sync .")
	if err := l.at(s, l.nodeOf(a), copying("large", "excess."+a.output())+a.copy); err == nil || !noSpace.MatchString(err.Error()) {
		return fmt.Errorf("a write beyond the quota must fail and say why: %v", err)
	}
	return nil
}

// whileAway returns a step that runs a script on the disconnected laptop.
func whileAway(script string) func(viewLab, []site) {
	return func(l viewLab, sites []site) {
		await := func(state string) {
			for _, s := range sites {
				l.AwaitOffline(l.laptop, s.volume, state)
			}
		}
		await("connected")
		everywhere(l.laptop, `UNUM keep $PWD || UNUM keep status | grep "inner: .* must be kept separately"`)(l, sites)
		l.Lab("cut", l.laptop)
		await("offline")
		everywhere(l.laptop, script)(l, sites)
		l.Lab("heal")
		await("connected")
	}
}

// An access is a feature through which files are read and written.
type access struct {
	name     string
	onLaptop bool
	copy     string // a script that copies the file $from to $to
	run      string // a script that runs the script $inner, if the feature runs programs
}

func (a access) output() string { return "out." + strings.Fields(a.name)[0] }

// restored is a script that saves a job between two commands, kills it, and restores it.
func restored(first, second string) string {
	return `export go=$(mktemp -up /unum/shared)
		job=$(UNUM run --detach --root here --on n1 sh -ec '` + first + `; echo ready; until [ -e $go ]; do sleep 1; done; ` + second + `')
		until UNUM logs $job | grep -q ready; do UNUM kill -0 $job || finish $job; sleep 0.1; done
		code=0; UNUM checkpoint $job || code=$?
		UNUM kill -KILL $job; UNUM wait $job || test $code = 0
		touch $go; job=$(UNUM restore --on n1 $job); finish $job`
}

var plainCopy = access{name: "cp", copy: "cp $from $to; sync $to"}

var accesses = []access{
	{name: "transactions", copy: "UNUM tx cp $from $to", run: `UNUM tx sh -ec "$inner"`},
	{name: "clients", onLaptop: true, copy: plainCopy.copy, run: `sh -ec "$inner"`},
	{name: "queue output", copy: "job=$(UNUM submit --out $to cat $from); finish $job", run: `job=$(UNUM submit sh -ec "$inner"); finish $job`},
	{name: "checkpoints", copy: restored("exec 3<$from 4>$to", "cat <&3 >&4"), run: restored("true", `sh -ec "$inner"`)},
	{name: "NFS", copy: "$guest run cp $from $to"},
	{name: "S3", copy: "transfer 7402 --aws-sigv4 aws:amz:us-east-1:s3 -H x-amz-content-sha256:UNSIGNED-PAYLOAD"},
	{name: "WebDAV", copy: "transfer 7403"},
}

// pairFunctions precedes every script.
const pairFunctions = `set -e
	finish() { UNUM wait $1 || { UNUM logs $1 || true; UNUM why $1; exit 1; }; }
	transfer() {
		. /run/key; url=https://$server:$1; shift; body=$(mktemp)
		set -- curl -sS --fail-with-body --cacert /run/ca.pem -u $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY "$@"
		"$@" -o $body $url${from#/unum}; "$@" -T $body $url${to#/unum}
	}
`

// refusals holds the message of each pair that does not work. All others must.
var refusals = map[pair]string{
	{"session volumes", "offline work"}: "session semantics",
	{"session volumes", "checkpoints"}:  "session volume",
	{"transactions", "queue output"}:    "cannot be used inside a transaction",
	{"transactions", "checkpoints"}:     "cannot be used inside a transaction",
	{"clients", "transactions"}:         "run the command on a server node",
	{"clients", "checkpoints"}:          "run the command on a server node",
	{"snapshots", "transactions"}:       ".snapshot is not available inside a transaction",
	{"snapshots", "clients"}:            "Operation not supported",
	{"snapshots", "checkpoints"}:        "a file or directory of a snapshot",
}

// featureOfFlag names the feature behind each flag of unum volume set.
var featureOfFlag = map[string]string{
	"compress": "compression", "ec": "erasure coding", "quota": "quotas", "semantics": "session volumes", "offline": "offline work",
	"file-quota": "quotas", "user-quota": "quotas", "user-file-quota": "quotas", "user": "quotas",
	"copies":  "", // every volume has copies
	"require": "", // it exists to refuse accesses; TestDataPolicy tries them
	"json":    "",
}
