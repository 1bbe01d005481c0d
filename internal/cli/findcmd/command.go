// Package findcmd implements unum find.
package findcmd

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/auth/passwd"
	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

// Command returns unum find.
func Command() *cobra.Command {
	req, now := &api.FindRequest{}, time.Now()
	p := &printer{out: bufio.NewWriter(os.Stdout), users: map[uint32]string{}}
	pathsBefore := -1 // the first test with a value
	cmd := &cobra.Command{
		Use: "find [PATH...]", Short: "Search for files by name, owner, size and time",
		Example: "  unum find /unum -name '*.ipynb' -user ana\n  unum find -type f -size +1G -atime +180 -ls\n  unum find /unum/scratch -type f -mtime +30 -print0 | xargs -0r rm --",
		Long: `Search below a path (by default the current directory) for files that pass all tests. The
search reads the metadata of several volumes at a time, and sees only what you may list.

The tests are those of find(1), and take one dash or two. For a number N, +N means more and
-N means less. There are no operators and no actions; pass the results to xargs.

Paths come before the tests. A PATH that is a symbolic link is followed only if it ends with a
slash. Results come in no fixed order. Writes made on other nodes in the last two seconds may be
missing, and so may the access times of the last minute.

The exit code is 1 if something could not be searched. The command names it and shows the rest.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if i := slices.IndexFunc(args, func(a string) bool { return a == "!" || a == "(" || a == ")" }); i >= 0 {
				return errs.E(errs.Invalid, "find", "", "operators such as %s are not supported", args[i]).WithRemedy("unum find --help")
			}
			if pathsBefore >= 0 && pathsBefore < len(args) {
				return errs.E(errs.Invalid, "find", "", "paths must come before the tests: %s", volumeio.Quote(args[pathsBefore])).
					WithRemedy("put patterns in quotes, so that the shell does not expand them")
			}
			if len(args) == 0 {
				args = []string{"."}
			}
			req.Details, p.quote = p.long || p.json, term.IsTerminal(int(os.Stdout.Fd()))
			err := cmdenv.Connect(cmd.Context(), func(c *api.Client) error {
				for _, path := range args {
					if err := p.search(cmd.Context(), c, req, path); err != nil {
						return err
					}
				}
				return nil
			})
			if err == nil && p.failed {
				return cmdenv.Code(1)
			}
			return err
		},
	}
	f := cmd.Flags()
	for _, t := range tests {
		f.Func(t.name, t.usage, func(v string) error {
			if pathsBefore < 0 {
				pathsBefore = f.NArg()
			}
			return t.apply(req, v, now)
		})
	}
	f.BoolVar(&req.Empty, "empty", false, "the file or directory is empty")
	f.BoolVar(&req.OneVolume, "xdev", false, "do not enter volumes mounted below the path")
	f.Bool("print", false, "print each path on a line, which is the default")
	f.BoolVar(&p.zero, "print0", false, "end each path with a zero byte, for xargs -0")
	f.BoolVar(&p.long, "ls", false, "also show the owner, size and time of change")
	f.BoolVar(&p.json, "json", false, "as JSON, one file on each line")
	cmd.MarkFlagsMutuallyExclusive("print", "print0", "ls", "json")
	return cmd
}

// printer shows results.
type printer struct {
	out                     *bufio.Writer
	zero, long, json, quote bool
	users                   map[uint32]string
	failed                  bool
}

// search prints the results below one path, as the user typed it.
func (p *printer) search(ctx context.Context, c *api.Client, req *api.FindRequest, typed string) error {
	at, err := resolve(typed)
	if err != nil {
		p.problem(typed, err)
		return nil
	}
	req.Path, req.Name = []byte(at), []byte(filepath.Base(typed))
	full := func(below []byte) string {
		if len(below) == 0 || strings.HasSuffix(typed, "/") {
			return typed + string(below)
		}
		return typed + "/" + string(below)
	}
	stream, err := c.Volumes.Find(ctx, req)
	for err == nil {
		var resp *api.FindResponse
		if resp, err = stream.Recv(); err != nil {
			break
		}
		if req.Details && len(resp.Details) != len(resp.Paths) {
			return errs.E(errs.Corrupt, "find", "", "the daemon sent an unexpected answer")
		}
		for i, path := range resp.Paths {
			if req.Details {
				p.details(full(path), resp.Details[i])
			} else {
				p.path(full(path))
			}
		}
		err = p.out.Flush()
		for _, x := range resp.Problems {
			p.problem(full(x.Path), x.Problem)
		}
	}
	if err == io.EOF {
		return nil
	}
	return err
}

// resolve returns the absolute path of a file as lstat(2) finds it: it follows symbolic links before it applies "..",
// but not one that is the last name.
func resolve(typed string) (at string, err error) {
	if typed == "" {
		return "", syscall.ENOENT
	}
	if !filepath.IsAbs(typed) {
		if at, err = os.Getwd(); err != nil {
			return "", err
		}
	}
	at += "/" + typed
	if info, failed := os.Lstat(typed); failed == nil && info.Mode()&os.ModeSymlink != 0 {
		dir, name := filepath.Split(at)
		at, err = filepath.EvalSymlinks(dir)
		at = filepath.Join(at, name)
	} else {
		at, err = filepath.EvalSymlinks(at)
	}
	if pe := (*os.PathError)(nil); errors.As(err, &pe) {
		err = pe.Err
	}
	return at, err
}

func (p *printer) problem(path string, why any) {
	p.failed = true
	fmt.Fprintf(os.Stderr, "unum: find: %s: %v\n", volumeio.Quote(path), why)
}

// path prints a path. Flush reports errors.
func (p *printer) path(path string) {
	end := byte('\n')
	if p.zero {
		end = 0
	} else if p.quote || p.long {
		path = volumeio.Quote(path)
	}
	p.out.WriteString(path)
	p.out.WriteByte(end)
}

// fileJSON is a line of unum find --json.
type fileJSON struct {
	Path      string    `json:"path"`
	PathBytes []byte    `json:"path_base64,omitempty"` // only if the path is not UTF-8
	Type      string    `json:"type"`
	Mode      string    `json:"mode"`
	UID       uint32    `json:"uid"`
	GID       uint32    `json:"gid"`
	Size      uint64    `json:"size"`
	Modified  time.Time `json:"modified"`
}

func (p *printer) details(path string, d *api.FindDetails) {
	file := fileJSON{Path: path, Mode: fmt.Sprintf("%04o", d.Mode&0o7777), UID: d.Uid, GID: d.Gid, Size: d.Size, Modified: time.Unix(0, d.Modified)}
	for letter, mode := range fileTypes {
		if d.Mode&syscall.S_IFMT == mode {
			file.Type = letter
		}
	}
	if p.long {
		fmt.Fprintf(p.out, "%s %s  %-10s  %9s  %s  ", file.Type, file.Mode, p.user(d.Uid), units.Bytes(d.Size), file.Modified.Format("2006-01-02 15:04"))
		p.path(path)
		return
	}
	if strings.ToValidUTF8(path, "") != path {
		file.PathBytes = []byte(path)
	}
	file.Modified = file.Modified.UTC()
	_ = json.NewEncoder(p.out).Encode(file) // Flush reports a failed write
}

func (p *printer) user(uid uint32) string {
	if p.users[uid] == "" {
		p.users[uid] = strconv.FormatUint(uint64(uid), 10)
		if account, err := passwd.ByUID(uid); err == nil {
			p.users[uid] = volumeio.Quote(account.Username)
		}
	}
	return p.users[uid]
}
