package migrate

import (
	"fmt"
	"os"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

// unlockPipes lets frozen processes reopen their pipes as /dev/stdout or /dev/fd/N. CRIU creates the pipes for root
// alone. Others cannot reach them, because they have no name.
func unlockPipes(pids map[int]int) error {
	for _, pid := range pids {
		dir := fmt.Sprintf("/proc/%d/fd/", pid)
		descriptors, _ := os.ReadDir(dir) // a zombie has none
		for _, d := range descriptors {
			if target, _ := os.Readlink(dir + d.Name()); !strings.HasPrefix(target, "pipe:[") {
				continue
			}
			if err := os.Chmod(dir+d.Name(), 0o666); err != nil {
				return errs.Wrap(err, "restore a pipe", "")
			}
		}
	}
	return nil
}
