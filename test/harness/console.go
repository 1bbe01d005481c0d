package harness

import (
	"encoding/json"
	"time"

	"github.com/unum-os/unum/test/harness/chromium"
)

// ConsoleUser is a browser on the network of n1. With UNUM_SCREENSHOTS=DIR it saves pictures of the pages.
type ConsoleUser struct {
	*Cluster
	Browser *chromium.Browser
}

// NewConsoleUser starts the browser. An error in a page fails the test.
func NewConsoleUser(c *Cluster) *ConsoleUser {
	out, _, _ := c.Unum(time.Minute, "lab", "status", "--name", c.Name, "--json")
	var status struct{ Nodes []struct{ Pid int } }
	if err := json.Unmarshal([]byte(out), &status); err != nil {
		c.T.Fatalf("lab status: %v: %s", err, out)
	}
	b, err := chromium.Start(status.Nodes[0].Pid, c.T.TempDir())
	if err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(func() {
		b.Close()
		for _, e := range b.Errors() {
			c.T.Errorf("error in the page: %s", e)
		}
	})
	return &ConsoleUser{c, b}
}

// OK ends the test after an error.
func (u *ConsoleUser) OK(err error) {
	u.T.Helper()
	if err != nil {
		u.T.Fatal(err)
	}
}
