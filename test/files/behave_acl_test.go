package files

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/test/harness"
	"github.com/unum-os/unum/test/harness/behave"
)

func init() { harness.Workers["access"] = accessWorker }

// accessWorker is a user who holds on to a file by O_PATH and says, for each line
// on its standard input, whether it may be read. No name is looked up for that: the
// kernel judges by what it has.
func accessWorker(args []string) int {
	wrong := behave.Try("/", func(p *behave.Place) {
		p.As(behave.Ann, func() {
			fd, err := unix.Open(args[0], unix.O_PATH, 0)
			p.OK(err, "open")
			for s := bufio.NewScanner(os.Stdin); s.Scan(); {
				f, err := os.Open(fmt.Sprint("/proc/self/fd/", fd))
				if err == nil {
					err = f.Close()
				}
				fmt.Println(err == nil)
			}
		})
	})
	if wrong != "" {
		fmt.Fprintln(os.Stderr, wrong)
		return 1
	}
	return 0
}

// accessFollows demands that a node goes by an access list as soon as another has
// changed it.
func accessFollows(c *harness.Cluster, node, other string) {
	c.T.Helper()
	c.Must(other, "echo x > /unum/listed && chmod 600 /unum/listed")
	cmd := c.Worker(node, "access", "/unum/listed")
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		c.T.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		c.T.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		c.T.Fatal(err)
	}
	answers := bufio.NewReader(out)
	for i, step := range []struct{ change, want string }{
		{"true", "false"}, {"setfacl -m u:5001:r /unum/listed", "true"}, {"setfacl -x u:5001 /unum/listed", "false"},
		{"setfacl -m u:5001:r /unum/listed", "true"}, {"chmod 600 /unum/listed", "false"},
	} {
		c.Must(other, step.change)
		for range 2 { // the second time it is cached
			if _, err := io.WriteString(in, "\n"); err != nil {
				c.T.Fatal(err)
			}
			if got, err := answers.ReadString('\n'); err != nil || strings.TrimSpace(got) != step.want {
				c.T.Errorf("step %d, after %q on %s: may %s read it? %q, %v", i, step.change, other, node, got, err)
			}
		}
	}
	in.Close()
	if err := cmd.Wait(); err != nil {
		c.T.Error(err)
	}
}
