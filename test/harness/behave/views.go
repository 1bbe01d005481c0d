package behave

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/unum-os/unum/test/harness"
)

// A View is one way for programs to reach the files.
type View struct {
	Node, Dir   string   // where the programs work
	Through     []string // the command that runs them
	AsUser      bool     // they run as ana, and try only what she can do on ext4
	Differences []string // files in test/testdata/views
	Publish     func()   // brings the changes to the cluster
	Stored      string   // the path of Dir on a storage node, if it is another
}

// Check tries the behaviours in a view, and looks at their results there and on a storage node.
func Check(c *harness.Cluster, v View, store string) {
	y := tally{c.T, readDifferences(c.T, v.Differences...), map[difference]bool{}}
	known, err := json.Marshal(y.known)
	if err != nil {
		c.T.Fatal(err)
	}
	worker, names := "behave", []string(nil)
	for _, b := range All {
		if Selected(b.Name) && !y.explains("omits", b.Name, "") {
			names = append(names, b.Name)
		}
	}
	if v.AsUser {
		worker, names = "behave-user", unprivileged(c, v.Node, names)
	}
	run := func(step, node string, through []string, what, dir string) []string {
		if len(names) == 0 {
			return nil
		}
		cmd := c.Command(c.T.Context(), slices.Concat([]string{"lab", "exec", "--name", c.Name, node, "--"}, through,
			[]string{"env", "UNUM_TEST_WORKER=" + worker, differencesVariable + "=" + string(known), c.TestBinary(), what, dir}, names)...)
		return y.judge(step, names, verdictsOf(c, step, cmd))
	}
	names = run("do", v.Node, v.Through, "do", v.Dir)
	c.T.Logf("%d of %d behaviours have run to their end", len(names), len(All))
	names = slices.DeleteFunc(names, func(name string) bool {
		return slices.ContainsFunc(All, func(b Behaviour) bool { return b.Name == name && b.look == nil })
	})
	run("look", v.Node, v.Through, "look", v.Dir)
	if v.Publish != nil {
		v.Publish()
	}
	run("look from "+store, store, nil, "look", cmp.Or(v.Stored, v.Dir))
	y.reportAbsent()
}

// unprivileged returns those of the behaviours that ana can show on ext4.
func unprivileged(c *harness.Cluster, node string, names []string) (able []string) {
	plain := Ext4Dir(c, node)
	c.Must(node, "chown 1000 "+plain)
	defer c.Must(node, "umount "+plain+" && rm -r "+plain)
	for _, v := range Verdicts(c, node, "behave-user", append([]string{"do", plain}, names...)...) {
		if v.Wrong == "" {
			able = append(able, v.Name)
		}
	}
	if len(able) < len(names)/2 {
		c.T.Fatalf("only %d of %d behaviours need no root", len(able), len(names))
	}
	return able
}

// TxView is the view of a transaction on n1.
func TxView(c *harness.Cluster, dir string) View {
	return View{Node: "n1", Dir: dir, Through: []string{c.Bin, "tx", "--"}, Differences: []string{"transaction"}}
}

// ClientView is the view of a user on a client node.
func ClientView(node, dir string) View {
	return View{Node: node, Dir: dir, AsUser: true, Differences: []string{"client"}}
}
