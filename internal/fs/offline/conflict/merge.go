package conflict

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// maxText is the size of the largest file that is compared or merged.
const maxText = 32 << 20

func cannotMerge(format string, args ...any) error {
	return errs.E(errs.Invalid, "", "", format, args...)
}

// withAlternatives adds a remedy to an error of cannotMerge.
func (c Conflict) withAlternatives(err error) error {
	if e, ok := err.(*errs.Error); ok && e.Class == errs.Invalid && e.Remedy == "" {
		return e.WithRemedy("unum conflicts show '%s'; then choose --mine, --theirs or --both, or edit the file and remove the copy with --theirs",
			strings.ReplaceAll(c.Path, "'", `'\''`))
	}
	return err
}

// isBinary looks for control characters that text in an 8-bit encoding does not have.
func isBinary(content []byte) bool {
	return slices.ContainsFunc(content, func(b byte) bool { return b < '\a' || b > '\r' && b < 0x1a })
}

func readText(path string) ([]byte, error) {
	content, err := readStart(path, maxText+1)
	switch {
	case err != nil:
		return nil, err
	case len(content) > maxText:
		return nil, cannotMerge("%s is larger than %d MiB", path, maxText>>20)
	case isBinary(content):
		return nil, cannotMerge("%s is not text", path)
	}
	return content, nil
}

// versions holds texts under the names that diffutils see.
type versions map[string][]byte

func (c Conflict) read() (v versions, err error) {
	if len(c.Suffixes) > 0 {
		return nil, cannotMerge("%s is a database", c.Path)
	}
	v = versions{}
	if v["theirs"], err = readText(c.Path); err == nil {
		v["mine"], err = readText(c.Copy)
	}
	return v, err
}

// run runs diff or diff3 on private copies of the versions. They exit with 1 for differences or overlaps.
func (v versions) run(ctx context.Context, program string, args ...string) (out []byte, differ bool, err error) {
	dir, err := os.MkdirTemp("", "unum-merge-")
	if err != nil {
		return nil, false, err
	}
	defer os.RemoveAll(dir)
	for name, content := range v {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o600); err != nil {
			return nil, false, err
		}
	}
	cmd := exec.CommandContext(ctx, program, args...)
	var stderr bytes.Buffer
	cmd.Dir, cmd.Stderr = dir, &stderr
	if out, err = cmd.Output(); err != nil && cmd.ProcessState.ExitCode() != 1 {
		return nil, false, errs.E(errs.IO, "run", program, "%w %s", err, bytes.TrimSpace(stderr.Bytes())).WithRemedy("check that GNU diffutils is installed")
	}
	return out, err != nil, nil
}

// Diff returns a unified diff from the cluster's version to this machine's.
func (c Conflict) Diff(ctx context.Context) ([]byte, error) {
	v, err := c.read()
	if err != nil {
		return nil, err
	}
	out, _, err := v.run(ctx, "diff", "-u", "-L", "theirs", "-L", "mine", "theirs", "mine")
	return out, err
}

func (c Conflict) merge(ctx context.Context, base func() ([]byte, error)) error {
	v, err := c.read()
	if err != nil {
		return err
	}
	if v["base"], err = base(); errs.Has(err, errs.NotFound) || isBinary(v["base"]) {
		return cannotMerge("this machine has no text from which both versions started")
	} else if err != nil {
		return err
	}
	// With -E, a change that both sides have made is no overlap.
	merged, overlap, err := v.run(ctx, "diff3", "-m", "-E", "theirs", "base", "mine")
	if err != nil {
		return err
	}
	if overlap {
		return cannotMerge("the changes of both sides overlap; no file was changed")
	}
	if err := errors.Join(unchanged(c.Path, v["theirs"]), unchanged(c.Copy, v["mine"])); err != nil {
		return err
	}
	if err := swapIn(c.Path, v["theirs"], merged); err != nil {
		return err
	}
	if err := unchanged(c.Copy, v["mine"]); err != nil {
		return err
	}
	return c.remove(c.Copy)
}

func unchanged(path string, content []byte) error {
	now, err := readStart(path, len(content)+1)
	if err == nil && !bytes.Equal(now, content) {
		return errs.E(errs.Busy, "", "", "a version changed during the merge").WithRemedy("repeat the command")
	}
	return err
}

// swapIn replaces a file's content if it is still old. It compares after an exchange of names, because a write could
// slip in between a comparison and a rename.
func swapIn(path string, old, content []byte) error {
	aside, err := stage(content, path)
	if err != nil {
		return err
	}
	if err := rename(aside, path, unix.RENAME_EXCHANGE); err != nil {
		return errors.Join(err, os.Remove(aside))
	}
	changed := unchanged(aside, old)
	if changed != nil && (rename(aside, path, unix.RENAME_EXCHANGE) != nil || unchanged(aside, content) != nil) {
		return refuse("the file changed during the merge; another version of it is in %s", aside)
	}
	return errors.Join(changed, removeAll(aside, []string{""}))
}
