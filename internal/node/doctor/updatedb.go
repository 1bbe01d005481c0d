package doctor

import (
	"context"
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
)

// UpdatedbConf has what updatedb leaves out, which lists a machine's files each night for
// locate. Other shared file systems are named there by the distribution.
const UpdatedbConf = "/etc/updatedb.conf"

var pruned = regexp.MustCompile(`(?m)^PRUNEFS *= *"([^"\n]*)" *$`)

func (m *Machine) updatedb(context.Context) Finding { return updatedb(UpdatedbConf) }

func updatedb(conf string) Finding {
	f := Finding{Code: "updatedb", Severity: Wanted, Effect: "each night every machine scans the whole shared file system"}
	b, err := os.ReadFile(conf)
	switch said := pruned.FindAllSubmatch(b, 2); {
	case errors.Is(err, os.ErrNotExist):
		f.OK, f.Text = true, "updatedb is not installed"
	case err != nil:
		f.Text, f.Remedy = err.Error(), "sudo unum doctor"
	case len(said) != 1:
		f.Text, f.Remedy = conf+" has no line PRUNEFS=\"...\", or several", "add fuse.unum to PRUNEFS there"
	case slices.Contains(strings.Fields(string(said[0][1])), "fuse.unum"):
		f.OK, f.Text = true, "updatedb skips the shared file system"
	default:
		f.Text = "updatedb does not skip the shared file system: PRUNEFS in " + conf + " lacks fuse.unum"
		f.Fix = [][]string{{"sed", "-i", `s/^\(PRUNEFS *= *"[^"]*\)" *$/\1 fuse.unum"/`, conf}}
	}
	return f
}

// LeaveOut has updatedb leave the tree out, if conf is as expected, and reports whether it
// has changed that.
func LeaveOut(ctx context.Context, conf string) (bool, error) {
	f := updatedb(conf)
	if f.OK || f.Fix == nil {
		return false, nil
	}
	return true, run(ctx, f.Fix[0])
}
