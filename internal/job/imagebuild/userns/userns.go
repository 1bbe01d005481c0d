// Package userns gives the user namespace of a build the IDs of its owner's containers. The daemon thus does what
// newuidmap does, without /etc/subuid, about which nodes disagree.
package userns

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/rootfs/attrs"
)

// The verbs of the control socket. Both answer with the node's name, and refuse a user whose containers have no IDs.
const (
	VerbCheck = "build"
	VerbMap   = "build --map-ids" // also calls Map for the calling process
)

// callLimit bounds a request, for which the daemon may have to ask the cluster about the user.
const callLimit = time.Minute

func call(ctx context.Context, verb string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	c, err := socket.Dial(ctx, socket.Path())
	if err != nil {
		return "", err
	}
	defer c.Close()
	node, err := c.Call(ctx, verb, nil)
	return string(node), err
}

// Check returns this node's name, if the caller can build on it.
func Check(ctx context.Context) (node string, _ error) { return call(ctx, VerbCheck) }

// Request has the daemon map the IDs of this process's new user namespace.
func Request(ctx context.Context) error {
	_, err := call(ctx, VerbMap)
	return err
}

// Map makes a caller the root of a user namespace that the caller has created, and gives the namespace a range of other
// IDs. Root's namespace gets all IDs unchanged. The kernel accepts only the first map of a namespace.
func Map(caller socket.Cred, others attrs.Range) error {
	process, err := os.OpenRoot(fmt.Sprint("/proc/", caller.PID)) // it stays bound to this process, even if the PID is reused
	if err != nil {
		return err
	}
	defer process.Close()
	if owner, err := namespaceOwner(process); err != nil || owner != caller.UID {
		return errs.E(errs.Permission, "", "", "the caller is not in a user namespace of its own")
	}
	for file, own := range map[string]uint32{"uid_map": caller.UID, "gid_map": caller.GID} {
		text := fmt.Sprintf("0 %d 1\n1 %d %d\n", own, others.First, others.Count)
		if caller.Root() {
			if text, err = identity(file); err != nil {
				return err
			}
		}
		if err := process.WriteFile(file, []byte(text), 0); err != nil {
			return errs.Wrap(err, "map the IDs of a build", "")
		}
	}
	return nil
}

func namespaceOwner(process *os.Root) (uint32, error) {
	dir, err := process.Open("ns")
	if err != nil {
		return 0, err
	}
	defer dir.Close()
	ns, err := unix.Openat(int(dir.Fd()), "user", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(ns)
	return unix.IoctlGetUint32(ns, unix.NS_GET_OWNER_UID)
}

// identity returns a map of all IDs that the daemon's own namespace has. Root gets a line of its own, because runc
// takes a single line for all IDs as the sign that it runs in no user namespace.
func identity(file string) (text string, _ error) {
	own, err := os.ReadFile("/proc/self/" + file)
	for line := range strings.Lines(string(own)) {
		var first, outside, count uint32
		if _, err := fmt.Sscan(line, &first, &outside, &count); err != nil {
			return "", err
		}
		if first == 0 && count > 1 {
			text, first, count = text+"0 0 1\n", 1, count-1
		}
		text += fmt.Sprintln(first, first, count)
	}
	return text, err
}
