package node

import (
	"os"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/job/agent"
)

// holdLook is how often a move that is held looks whether it still is.
const holdLook = 5 * time.Millisecond

// holder returns what lets a lab hold moves at a step, so that a fault can meet them there; nil
// outside a lab. While the file beside its clock's, with .hold, names the step, a move waits
// there, and the one with .held names it too.
func (c *Config) holder() func(agent.Step) {
	if c.ClockFile == "" {
		return nil
	}
	return func(s agent.Step) {
		for told := false; ; told = true {
			if b, _ := os.ReadFile(c.ClockFile + ".hold"); strings.TrimSpace(string(b)) != string(s) {
				return
			}
			if !told {
				os.WriteFile(c.ClockFile+".held", []byte(s), 0o644)
			}
			time.Sleep(holdLook)
		}
	}
}
