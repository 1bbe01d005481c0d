package doctor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
)

// needrestartRule is the line that the Debian package installs. Before version 3.9, needrestart takes every
// program that runs from a memfd for an outdated one, and Ubuntu then restarts its unit without asking.
const needrestartRule = `$nrconf{override_rc}{qr(^unum.*\.service$)} = 0;`

// mentionsUnum matches a line of Perl that names Unum outside a comment, so an administrator's own rule counts too.
var mentionsUnum = regexp.MustCompile(`(?m)^[^#\n]*unum`)

func (m *Machine) needrestart(context.Context) []Finding {
	if _, err := findTool("needrestart"); err != nil {
		return nil
	}
	return []Finding{checkNeedrestart("/etc/needrestart")}
}

// checkNeedrestart looks for a rule about Unum in needrestart's configuration directory.
func checkNeedrestart(dir string) Finding {
	f := Finding{Code: "needrestart", Severity: Wanted, Effect: "needrestart may restart the daemon after every apt run"}
	files, _ := filepath.Glob(filepath.Join(dir, "conf.d", "*.conf")) // fails only for a malformed pattern
	for _, file := range append(files, filepath.Join(dir, "needrestart.conf")) {
		text, err := os.ReadFile(file)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			f.Text, f.Remedy = err.Error(), "sudo unum doctor"
			return f
		}
		if mentionsUnum.Match(text) {
			f.OK, f.Text = true, file+" has a rule for Unum's units"
			return f
		}
	}
	file := filepath.Join(dir, "conf.d", "unum.conf")
	f.Text = "needrestart has no rule for Unum's units"
	f.Remedy = Words([]string{"echo", needrestartRule}) + " | " + Words([]string{"sudo", "tee", "-a", file})
	f.Mend = func(_ context.Context, out io.Writer) error {
		fmt.Fprintf(out, "adding to %s: %s\n", file, needrestartRule)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			return err
		}
		conf, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
		if err != nil {
			return err
		}
		_, err = fmt.Fprintf(conf, "\n%s\n", needrestartRule) // the file may end inside a comment
		return errors.Join(err, conf.Close())
	}
	return f
}
