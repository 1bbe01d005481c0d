package upgrade

import (
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// A commandCase uses one feature across two versions. The cases of a tour run concurrently, in one directory of /unum. In the scripts,
// $name is unique to the tour, $other is the server node with the other version, and
// "is WANT COMMAND..." compares a command's output.
type commandCase struct {
	feature string
	use     string // runs on one node, with that node's binary
	verify  string // runs on the other node at once, and again after the way back and after finalize
}

// commandCases should touch every kind of stored object and every protocol between nodes. Add a case for each new one that
// is available before unum upgrade finalize. Both versions run the scripts, so they may use only what the latest release has.
var commandCases = []commandCase{
	{"files", `seq 300000 > big; mkdir d; echo small > d/f; ln d/f hard; ln -s d/f soft; setfacl -m u:12:r big; mv d e; echo x > gone; rm gone; fallocate -l 1M holes`,
		`seq 300000 | cmp - big; is "small 2 d/f" echo $(cat e/f; stat -c %h hard; readlink soft); getfacl -n big | grep -q user:12:r; test ! -e gone`},
	{"locks", `is 1 flock lock sh -c "unum run --on $other flock -n lock true; echo \$?"`, `flock lock true`},
	{"volumes", `unum volume create $name; echo one > /unum/$name/f; unum volume snapshot $name s; echo two > /unum/$name/f; unum volume set $name --quota 1G
		unum volume send $name > stream; unum volume receive $name-copy < stream`,
		`is "one two two" echo $(cat /unum/$name/.snapshot/s/f /unum/$name/f /unum/$name-copy/f); unum volume quota $name | grep -q '1.*G'`},
	{"transactions", `unum tx -- sh -c 'echo a > tx1; echo b > tx2'`, `is "a b" echo $(cat tx1 tx2)`},
	{"search", `mkdir tree; touch tree/needle`, `unum find tree -name needle | grep -q needle; unum du tree`},
	{"records", `unum record put settings/$name value`, `is value unum record get settings/$name`},
	{"attached commands", `is "$other in" sh -c "echo in | unum run --on $other sh -c 'echo \$UNUM_NODE \$(cat)'"; is "1 2" echo $(seq 2 | unum each -k --on $other echo)`, ``},
	{"detached jobs", `j=$(unum run --detach --on $other sh -c 'echo said; exit 7'); echo $j > detached; is 7 code unum wait $j; is said unum logs $j`,
		`is 7 code unum wait $(cat detached)`},
	{"signals and migration", `j=$(unum run --detach --on . sh -c 'touch sleeps; exec sleep 1000'); ` + harness.UntilThere("sleeps") + `
		unum migrate $j $other; unum why $j; unum checkpoint $j $PWD/saved; unum kill $j; is 143 code unum wait $j`,
		`j=$(unum restore --on . saved); unum kill $j; is 143 code unum wait $j`},
	{"queue", `unum submit --wait --on $other --array 1-2 --out 'task%a' sh -c 'echo $UNUM_TASK'; unum submit --hold --name $name true`,
		`is "1 2" echo $(cat task1 task2); unum queue | grep -q $name; unum usage`},
	{"secrets", `echo sesame | unum secret set $name`, `rm -f secret; unum submit --wait --on $other --out secret --secret $name cat /run/secrets/$name; is sesame cat secret`},
	{"services", `echo page > index.html; unum service create $name --replicas 3 --patience 5m --grace 1s --port $port:8000 --dir $PWD -- busybox httpd -f -p 8000
		is page curl -sS --noproxy '*' --retry 60 --retry-all-errors --retry-delay 1 $other:$port; unum service scale $name 1`,
		`is page curl -sS --noproxy '*' --retry 60 --retry-all-errors --retry-delay 1 localhost:$port`},
	{"schedules", `unum schedule add --name $name '0 3 1 1 *' -- true`, `unum schedule list | grep -q $name`},
	{"users and keys", `unum user add $name --uid $port; unum key create $name`, `unum user list | grep -q $name; unum key list | grep -q $name`},
	{"shares", `mkdir shared; echo public > shared/f; unum share add $name shared --webdav --public`,
		`is public curl -fsSk --noproxy '*' --retry 60 --retry-all-errors --retry-delay 1 https://$other:7403/$name/f`},
	{"messages", `unum group create group; unum port create port; for i in 1 2 3; do unum port send port hello; done`, `is hello unum port receive port --count 1; unum group show group`},
	{"published files", `echo $name > content; unum publish content > published`, `is $name unum fetch $(cat published)`},
	{"notices", `unum notify root $name`, `unum notices --all | grep -q $name`},
	{"reports", `for report in status nodes df 'ps --all' events audit price reliability 'volume list' 'service list' 'site list'; do unum $report; done; ls /unum/@/nodes/$other/`, ``},
}

// commandTours runs commandCases, and remembers the tours so that later versions can verify their results.
type commandTours struct{ tours []tour }

// A tour is one run of all commandCases.
type tour struct {
	number   int
	from, to string // nodes
	version  string // that the node from had
}

// runBetween makes a tour in each direction between a follower and a leader of different versions. The quick tier omits the
// tour that starts on a leader with the release, in which the release does most of the work.
func (c *commandTours) runBetween(m *mixedLab, follower, leader string) {
	tours := []tour{
		{len(c.tours), follower, leader, harness.VersionOf(m.T, m.BinOn(follower))},
		{len(c.tours) + 1, leader, follower, harness.VersionOf(m.T, m.BinOn(leader))},
	}
	if !testenv.Runs(testenv.Full) && tours[1].version == harness.VersionOf(m.T, m.old) {
		tours = tours[:1]
	}
	c.tours = append(c.tours, tours...)
	forEachCase(m, tours, func(t tour, c commandCase) error {
		if err := t.run(m, t.from, t.to, c.feature, c.use); err != nil {
			return err
		}
		return t.run(m, t.to, t.from, c.feature, c.verify)
	})
}

// verify checks the results of the tours so far, with the versions that the nodes have now. To save time, the quick tier checks
// only the tours that were made with one binary.
func (c *commandTours) verify(m *mixedLab, binary string) {
	version := harness.VersionOf(m.T, binary)
	tours := slices.DeleteFunc(slices.Clone(c.tours), func(t tour) bool { return t.version != version && !testenv.Runs(testenv.Full) })
	if len(tours) == 0 {
		m.T.Fatalf("no tour was made with %s", version)
	}
	forEachCase(m, tours, func(t tour, c commandCase) error { return t.run(m, t.to, t.from, c.feature, c.verify) })
}

// forEachCase tries each case of the tours, a few at a time because most wait for timers. It ends the test if one fails.
func forEachCase(m *mixedLab, tours []tour, try func(tour, commandCase) error) {
	m.T.Helper()
	var cases errgroup.Group
	cases.SetLimit(6)
	for _, c := range commandCases {
		for _, t := range tours {
			cases.Go(func() error { return try(t, c) })
		}
	}
	if err := cases.Wait(); err != nil {
		m.T.Fatal(err)
	}
}

// run runs a script of a case on a node.
func (t tour) run(m *mixedLab, node, other, feature, script string) error {
	if script == "" {
		return nil
	}
	prelude := fmt.Sprintf(`set -e; exec 2>&1; PATH=$(dirname UNUM):$PATH name=tour%d port=%d other=%s; mkdir -p /unum/load/$name; cd /unum/load/$name
		is() { want=$1; shift; got=$("$@"); [ "$got" = "$want" ] || { echo "$*: printed '$got', want '$want'"; exit 1; }; }
		code() { "$@" >&2 && echo 0 || echo $?; }
		`, t.number, 8100+t.number, other)
	if out, code := m.Sh(node, prelude+script); code != 0 {
		version, _ := m.Sh(node, "UNUM version | head -1")
		return fmt.Errorf("%s, tour %d, on %s with %s: %s\nexit code %d: %s", feature, t.number, node, strings.TrimSpace(version), script, code, out)
	}
	return nil
}
