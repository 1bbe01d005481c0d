package schedule

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/control/api"
)

// digests identifies a job's settings by their keys in a file for unum apply. It ignores what differs between machines
// or attempts.
func digests(job *api.SubmitRequest) (map[string][]byte, error) {
	rest := proto.CloneOf(job)
	rest.Token, rest.Rlimits, rest.TestOnly = nil, nil, false
	if rest.Each == nil {
		rest.Each = new(api.Amount)
	}
	sums := map[string][]byte{}
	for key, part := range map[string]*api.SubmitRequest{
		"command": {Argv: take(&rest.Argv)},
		"image":   {Root: take(&rest.Root), RootIsImage: take(&rest.RootIsImage)},
		"dir":     {Cwd: take(&rest.Cwd)},
		"env":     {Env: take(&rest.Env)},
		"secrets": {Secrets: take(&rest.Secrets)},
		"labels":  {Labels: take(&rest.Labels)},
		"cpus":    {Each: &api.Amount{MilliCpus: take(&rest.Each.MilliCpus)}},
		"mem":     {Each: &api.Amount{MemoryBytes: take(&rest.Each.MemoryBytes)}},
		"time":    {Time: take(&rest.Time)},
		"output":  {Stdout: take(&rest.Stdout)},

		"other settings": rest,
	} {
		b, err := proto.MarshalOptions{Deterministic: true}.Marshal(part)
		if err != nil {
			return nil, err
		}
		sum := sha256.Sum256(b)
		sums[key] = sum[:]
	}
	return sums, nil
}

// take returns a field's value and clears it.
func take[T any](field *T) (value T) {
	value, *field = *field, value
	return value
}

// settings lists the keys whose values are shown.
func (e *entry) settings() map[string]string {
	var argv [][]byte
	if e.Job != nil {
		argv = e.Job.Submission.Argv
	}
	quote := func(x any) string { return fmt.Sprintf("%q", x) }
	return map[string]string{"when": quote(e.When), "tz": quote(e.Zone), "command": quote(argv), "snapshot": quote(e.Volume), "keep": fmt.Sprint(e.Keep),
		"alone": fmt.Sprint(e.Alone)}
}

// differences describes how e differs from old, in one line for each key.
func differences(old, e *entry) []string {
	lines, before := map[string]string{}, old.settings()
	for key, sum := range e.Digests {
		if old.Job != nil && !bytes.Equal(sum, old.Digests[key]) {
			lines[key] = key + ": change"
		}
	}
	for key, now := range e.settings() {
		if now != before[key] {
			lines[key] = key + ": " + before[key] + " -> " + now
		}
	}
	return slices.Sorted(maps.Values(lines))
}
