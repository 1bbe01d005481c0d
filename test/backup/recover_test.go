package backup

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// While a lost volume is kept, backups are stored but fail. They do not expire its last backup, and restore everything else.
func TestBackupWithLostVolume(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	c, dest := harness.UserLab{Cluster: harness.Up(t, 4)}, t.TempDir()+"/b"
	// outsider returns the only node that is no voter of a volume.
	outsider := func(name string) (node string) {
		harness.Until(t, "volume "+name+" has three voters", time.Minute, func() bool {
			var all []struct {
				Name   string
				Voters []string
			}
			if err := json.Unmarshal([]byte(c.Must("n1", "unum volume list --json")), &all); err != nil {
				t.Fatal(err)
			}
			for _, v := range all {
				if v.Name == name && len(v.Voters) == 3 {
					node = slices.DeleteFunc([]string{"n1", "n2", "n3", "n4"}, func(n string) bool { return slices.Contains(v.Voters, n) })[0]
				}
			}
			return node != ""
		})
		return node
	}
	// create makes volumes in a directory until one has another outsider than node.
	create := func(prefix, dir, node string) (name string) {
		for i := range 8 {
			name = fmt.Sprint(prefix, i)
			if c.MustAs("n1", "unum volume create "+name+" --at /unum/"+dir+name+"; echo "+prefix+" > "+dir+name+"/f; sync /unum"); outsider(name) != node {
				return name
			}
		}
		t.Fatalf("%s is a voter of no volume", node)
		return ""
	}
	lost := create("lost", "", outsider("root"))
	survivor := outsider(lost)
	inner := create("inner", lost+"/", survivor)
	first := strings.Fields(c.MustAs(survivor, "unum backup create "+dest+" 2>/dev/null"))[1]
	others := slices.DeleteFunc([]string{"n1", "n2", "n3", "n4"}, func(n string) bool { return n == survivor })
	c.Lab("kill", others...)
	if out, code := c.Sh(survivor, "cd /; UNUM recover --yes "+strings.Join(others, " ")); code != 4 || !strings.Contains(out, "volume "+lost+" is lost") {
		t.Fatalf("exit code %d: %s", code, out)
	}
	c.MustAs(survivor, "unum notify root saved")
	for range 2 {
		c.ContainsAs(survivor, "echo later > later; unum backup create --keep-last 1 "+dest+" 2>/run/said || echo code $?", "code 125")
		c.ContainsAs(survivor, "cat /run/said", "not in the backup: volume "+lost+": it is lost")
	}
	c.ContainsAs(survivor, "unum backup status", "without lost volumes (1)")
	c.AwaitAs(survivor, "unum status --json", "backup-failed")
	c.PrintsAs(survivor, "unum backup verify "+dest+" | wc -l", "2")
	c.ContainsAs(survivor, "unum backup list "+dest, "without lost volumes (1)")
	c.ContainsAs(survivor, "unum backup restore "+dest+" --path /unum --to /run/all 2>&1 || echo code $?; cat /run/all/later", "code 125 later")
	c.PrintsAs(survivor, "unum backup restore "+dest+" --path /unum/later --to /run >/dev/null 2>&1; cat /run/later", "later")
	c.PrintsAs(survivor, "unum backup restore "+dest+" --backup "+first+" --volume "+lost+" --as back >/dev/null 2>&1; cat back/f", "lost")

	t.Run("onto a new cluster", func(t *testing.T) {
		c := harness.UserLab{Cluster: harness.Up(t, 1)}
		c.MustAs("n1", "unum notify root replaced; mkdir -p .agents/0")
		c.MustAs("n1", "unum backup restore "+dest+" 2>/run/said && exit 1; test $? = 125")
		c.ContainsAs("n1", "cat /run/said", "lacks volumes that were lost then: "+lost)
		c.PrintsAs("n1", "unum notify root fresh; unum notices --all | grep -ow -e saved -e replaced -e fresh", "saved fresh")
		c.PrintsAs("n1", "cat later "+inner+".*/f", "later inner")
	})
}
