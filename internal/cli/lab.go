package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/lab"
	"github.com/unum-os/unum/internal/sys/daemon"
)

// labHooks say how a lab runs Unum.
func labHooks() lab.Hooks {
	exe := os.Getenv("UNUM_EXE")
	pipe := func(ctx context.Context, l *lab.Lab, n string, in io.Reader, argv ...string) (string, error) {
		var out, errOut strings.Builder
		code, err := l.Exec(ctx, n, lab.ExecOptions{Argv: argv, Stdin: in, Stdout: &out, Stderr: &errOut})
		if err != nil {
			return "", err
		}
		if code != 0 {
			return "", errors.New(strings.TrimSpace(strings.TrimPrefix(errOut.String(), "unum: ")))
		}
		return strings.TrimSpace(out.String()), nil
	}
	run := func(ctx context.Context, l *lab.Lab, n string, args ...string) (string, error) {
		return pipe(ctx, l, n, nil, append([]string{exe}, args...)...)
	}
	return lab.Hooks{
		Program: exe,
		Daemon: func(n lab.Node) []string {
			// The machine's settings are not those of the lab's nodes. Where they are they
			// find out, as most machines do.
			common := []string{"--config", "", "--dir", n.DataDir, "--mount", n.Mount, "--share", "0.34"}
			if n.KeyCommand != "" { // the top directory of a disk cannot be encrypted
				common = append(common, "--dir", filepath.Join(n.DataDir, "node"), "--key-command", n.KeyCommand)
			}
			if n.Kind == lab.Guest {
				common = append(common, "--suspend-command", lab.SuspendCommand, "--wake", n.MAC)
			}
			if !n.Fresh || n.First {
				return append([]string{exe, "up"}, common...)
			}
			how := map[lab.Kind][]string{lab.Store: {"join"}, lab.Guest: {"join", "--no-store"}, lab.Client: {"join", "--client"}, lab.Witness: {"witness"}}[n.Kind]
			argv := append([]string{exe}, how...)
			return append(append(argv, n.Peer.String()+":7400", n.Token), common...)
		},
		Healthy: func(ctx context.Context, l *lab.Lab, n lab.Node) error {
			_, err := run(ctx, l, n.Name, "status", "--healthy")
			return err
		},
		HandOver: func(ctx context.Context, l *lab.Lab, node string) error {
			if _, err := pipe(ctx, l, node, nil, "sh", "-c", `: > "$1"`, "sh", daemon.RestartFile(pidPath())); err != nil {
				return err
			}
			return l.SignalDaemon(ctx, node, daemon.SignalHandOver)
		},
		Token: func(ctx context.Context, l *lab.Lab, from string) (string, error) {
			return run(ctx, l, from, "token", "--quiet", "--uses", strconv.Itoa(lab.MaxNodes), "--expires", "1h")
		},
		SetPatience: func(ctx context.Context, l *lab.Lab, node string, p patience.Choice) error {
			_, err := run(ctx, l, node, "patience", p.String())
			return err
		},
		Login: func(ctx context.Context, l *lab.Lab, from lab.Node, client string, u lab.User) error {
			uid := fmt.Sprint(u.UID)
			_, addErr := run(ctx, l, from.Name, "user", "add", "--uid", uid, "--", u.Name) // the user may exist
			token, err := run(ctx, l, from.Name, "user", "invite", "--", u.Name)
			if err != nil {
				return errors.Join(addErr, err)
			}
			if addErr == nil {
				const create = `test -e "$1" || install -d -o "$2" -g "$2" "$1"`
				if _, err := pipe(ctx, l, from.Name, nil, "sh", "-c", create, "sh", filepath.Join(from.Mount, u.Name), uid); err != nil {
					return err
				}
			}
			_, err = pipe(ctx, l, client, strings.NewReader(token), exe, "login", "--account", uid)
			return err
		},
	}
}
