package doctor

import (
	"context"
	"os"
	"os/exec"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/driver/runc"
	"github.com/unum-os/unum/internal/job/imagebuild"
)

const withoutRunc = "Compose applications and unum service exec do not run on this node; other services run without their image's health check and stop signal"

// containers is advice: a node runs without.
func (m *Machine) containers(context.Context) []Finding {
	runtime := program("runc", withoutRunc, runc.Find)
	if path := os.Getenv(runc.Env); !runtime.OK && path != "" {
		runtime.Text, runtime.Remedy, runtime.Fix = runc.Env+" names "+path+", which is not a program", "unset "+runc.Env, nil
	} else if err := runc.CheckDisk(m.Dir); runtime.OK && err != nil {
		runtime.OK, runtime.Text, runtime.Remedy = false, errs.Line(err), "keep the data directory on ext4, XFS or Btrfs"
	}
	return []Finding{runtime, program("tini", "containers that ask for an init do not run on this node", runc.FindInit),
		program("buildah", "images cannot be built on this machine", imagebuild.Find)}
}

// program looks for the program of a Debian package, whose name is the finding's code.
func program(name, effect string, find func() (string, error)) Finding {
	path, err := find()
	f := Finding{Code: name, Severity: Wanted, OK: err == nil, Text: path, Effect: effect}
	if err != nil {
		f.Text, f.Remedy = name+" is not installed", "install "+name
		if _, err := exec.LookPath("apt-get"); err == nil {
			f.Remedy, f.Fix = "", [][]string{{"apt-get", "update", "-q"}, {"apt-get", "install", "-q", "-y", "--no-install-recommends", name}}
		}
	}
	return f
}
