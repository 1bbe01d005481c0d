package held

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/procinfo"
)

// firstPTS is the major number of the first pseudo-terminals, of which each has 256.
const firstPTS = 136

// Terminal returns the path of a job's terminal, which is that of its shim's session; "" if it has none.
func Terminal(shim int) string {
	dev := procinfo.StatOf(shim).Terminal
	if unix.Major(dev) < firstPTS {
		return ""
	}
	return fmt.Sprintf("/dev/pts/%d", (unix.Major(dev)-firstPTS)<<8+unix.Minor(dev))
}

// terminals are the pseudo-terminals that a job has open. One goes along if it is the job's, or the
// job has made it: by the name of any other it would find a stranger's at the new node.
type terminals struct {
	made []string
	open [][2]string // the path, and the sentence that says who has it
}

// add looks at a descriptor of a device.
func (ts *terminals) add(p *process, fd int, path, has string) {
	if strings.HasSuffix(path, "/ptmx") {
		b, _ := os.ReadFile(p.path("fdinfo/" + strconv.Itoa(fd)))
		if _, n, is := strings.Cut(string(b), "tty-index:"); is {
			ts.made = append(ts.made, "/dev/pts/"+strings.TrimSpace(n))
		}
	} else if strings.HasPrefix(path, "/dev/pts/") {
		ts.open = append(ts.open, [2]string{path, has})
	}
}

func (ts *terminals) judge(own string) error {
	for _, t := range ts.open {
		if t[0] != own && !slices.Contains(ts.made, t[0]) {
			return cannot("%s, a terminal that is not the job's", t[1])
		}
	}
	return nil
}
