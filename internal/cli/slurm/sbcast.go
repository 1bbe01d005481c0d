package slurm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"

	"github.com/unum-os/unum/internal/job/step"
)

// fanout is how many nodes receive a file at once. It is the most that Slurm allows.
const fanout = 8

var sbcastOptions = []option{
	{"compress", 'C', "[LIBRARY]", "no effect"},
	{"fanout", 'F', "N", "no effect"},
	{"force", 'f', "", "replace an existing file"},
	{"preserve", 'p', "", "keep the modification time"},
	{"size", 's', "SIZE", "no effect"},
	{"verbose", 'v', "", "no effect"},
}

// sbcast copies a file to each node of the caller's job. It is not a step.
func sbcast(ctx context.Context, c *call) error {
	if len(c.operands) != 2 || c.operands[1] == "" || strings.HasSuffix(c.operands[1], "/") {
		return errors.New("want a file, and the name of its copy")
	}
	a, err := step.Current()
	if err != nil {
		return err
	}
	if a == nil {
		return errors.New("this command works only inside a job")
	}
	source, err := os.Open(c.operands[0])
	if err != nil {
		return err
	}
	defer source.Close()
	info, err := source.Stat()
	dest, err2 := filepath.Abs(c.operands[1])
	if err := errors.Join(err, err2); err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", source.Name())
	}
	script := receiver(dest, info, c.has("force") || os.Getenv("SBCAST_FORCE") != "", c.has("preserve") || os.Getenv("SBCAST_PRESERVE") != "")
	failures, turns := make([]error, len(a.Hosts)), make(chan struct{}, fanout)
	var copies sync.WaitGroup
	for i, host := range a.Hosts {
		turns <- struct{}{}
		copies.Go(func() {
			if err := send(ctx, host, script, io.NewSectionReader(source, 0, info.Size())); err != nil {
				failures[i] = fmt.Errorf("%s: %w", host, err)
			}
			<-turns
		})
	}
	copies.Wait()
	return errors.Join(failures...)
}

// receiver returns a shell script that saves its input as dest. The name appears only once the copy is complete, so dest
// may also be the source, on a shared file system.
func receiver(dest string, info os.FileInfo, replace, preserve bool) string {
	script := fmt.Sprintf(`set -e; dest='%s'; new=$(mktemp "${dest%%/*}/.sbcast.XXXXXX"); trap 'rm -f "$new"' EXIT; trap 'exit 1' HUP INT TERM
cat >"$new"; [ "$(wc -c <"$new")" -eq %d ] || { echo "the copy is incomplete" >&2; exit 1; }; chmod %o "$new"; `,
		strings.ReplaceAll(dest, `'`, `'\''`), info.Size(), info.Mode().Perm())
	if preserve {
		script += fmt.Sprintf(`touch -d @%d "$new"; `, info.ModTime().Unix())
	}
	if replace {
		return script + `mv -fT "$new" "$dest"`
	}
	return script + `ln -T "$new" "$dest" 2>/dev/null || { [ -e "$dest" ] && echo "$dest exists; --force replaces it" >&2 && exit 1; mv -T "$new" "$dest"; }`
}

func send(ctx context.Context, host, script string, data io.Reader) error {
	argv, err := step.Shell(host, script)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Stdin, cmd.Env = data, step.Environ()
	said, err := cmd.CombinedOutput()
	if err != nil && len(said) > 0 {
		return errors.New(strings.TrimSpace(string(said)))
	}
	return err
}
