package schedulecmd

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/cli/submit"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/schedule/cron"
)

// Spec is a schedule as a user states it, on the command line or in a file.
type Spec struct {
	Name, When string
	TZ         string // "": this machine's

	Command []string
	Dir     string      // "": the current directory
	Flags   [][2]string // names and values of flags of unum submit

	Snapshot string // a volume, instead of a command
	Keep     uint32
	Alone    bool // without the volumes inside it
}

// Request returns the request that adds the schedule. It prints remarks about the job to stderr.
func (s Spec) Request(ctx context.Context, dryRun bool, stderr io.Writer) (_ *api.AddScheduleRequest, err error) {
	if _, err := cron.Parse(s.When, time.UTC); err != nil { // first, because unquoted fields look like a command
		return nil, err
	}
	if s.TZ == "" {
		if s.TZ, err = machineZone("/etc"); err != nil {
			return nil, err
		}
	}
	req := &api.AddScheduleRequest{Name: api.Text(s.Name), When: s.When, Zone: api.Text(s.TZ), Volume: api.Text(s.Snapshot), Keep: s.Keep, Alone: s.Alone, DryRun: dryRun}
	switch {
	case s.Snapshot != "" && len(s.Command)+len(s.Flags) == 0:
	case s.Snapshot == "" && (len(s.Command) > 0 || slices.ContainsFunc(s.Flags, func(f [2]string) bool { return f[0] == "image" })):
		req.Job, err = submit.Repeated(ctx, s.Command, s.Dir, s.Flags, dryRun, stderr)
	default:
		err = errors.New("a schedule needs either a command with its flags, or --snapshot and --keep")
	}
	return req, err
}

// machineZone returns the name of the zone in which this process shows times.
func machineZone(etc string) (string, error) {
	file := etc + "/localtime"
	if tz, set := os.LookupEnv("TZ"); set {
		if file = strings.TrimPrefix(tz, ":"); !strings.HasPrefix(file, "/") {
			return cmp.Or(file, "UTC"), nil
		}
	}
	target, err := os.Readlink(file)
	for _, path := range []string{file, target} {
		if _, name, ok := strings.Cut(path, "zoneinfo/"); ok {
			return strings.TrimPrefix(name, "posix/"), nil
		}
	}
	if os.IsNotExist(err) {
		return "UTC", nil
	}
	return "", errors.New("cannot tell the name of this machine's time zone; give it with --tz, as in --tz Europe/Berlin")
}
