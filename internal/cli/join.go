package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/node"
	"github.com/unum-os/unum/internal/sys/daemon"
)

// maxTokenInput bounds what is read as a token, in bytes: 90, and room for
// spaces and line breaks in it.
const maxTokenInput = 4096

func joinCommand() *cobra.Command {
	var client, guest bool
	cmd := joining(func(s *starting) {
		if s.guest = guest; client {
			s.role = state.RoleClient
		}
	})
	cmd.Use = "join ADDR TOKEN"
	cmd.Short = "Join this machine to an existing cluster"
	cmd.Long = "Join this machine to a cluster and start its node. ADDR is the address of any node of the\ncluster. If TOKEN is -, it is read from standard input.\n" + exitCodes
	cmd.Example = "  sudo unum join -d alpha:7400 TOKEN\n  sudo unum join -d --no-store alpha:7400 TOKEN\n  sudo unum join -d --client alpha:7400 TOKEN\n  sudo unum token --quiet | ssh beta sudo unum join -d alpha:7400 -"
	cmd.Flags().BoolVar(&guest, "no-store", false, "join as a compute-only node, which mounts /unum and runs jobs but stores no files for others; it may be switched off at any time")
	cmd.Flags().BoolVar(&client, "client", false, "join as a client node, which uses the cluster but stores nothing and is not trusted")
	cmd.MarkFlagsMutuallyExclusive("no-store", "client")
	return cmd
}

func witnessCommand() *cobra.Command {
	cmd := joining(func(s *starting) { s.role = state.RoleWitness })
	cmd.Use = "witness ADDR TOKEN"
	cmd.Short = "Join as a witness, so that a two-node cluster survives one failure"
	cmd.Long = `Join this machine to a cluster as a witness and start it. ADDR is the address of any node of
the cluster. If TOKEN is -, it is read from standard input. Later, start the witness with unum up.

A witness votes and stores the recent Raft logs (at most 1 GiB per group), but no files. With two
storage nodes and a witness, the cluster survives the failure of any one of the three. With three
or more storage nodes the witness is idle. It needs a data directory and a port, but not FUSE.
` + exitCodes
	cmd.Example = "  sudo unum witness -d alpha:7400 TOKEN\n  sudo unum witness -d --dir /srv/unum alpha:7400 TOKEN"
	return cmd
}

// joining is a verb that makes this machine a member and starts it.
func joining(as func(*starting)) *cobra.Command {
	var s starting
	var repair bool
	cmd := &cobra.Command{
		Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			super := daemon.NewNotifier()
			as(&s)
			c, err := s.load()
			if err != nil {
				return err
			}
			c.Repair = repair
			if s.guest {
				c.Labels = state.AsComputeOnly(c.Labels)
			}
			token := args[1]
			if token == "-" {
				b, err := cmdenv.Input(cmd.Context(), "token", maxTokenInput, true)
				if err != nil {
					return err
				}
				token = string(b)
			}
			if !repair {
				if err := checkNotMember(cmd.Context(), c, token); err != nil {
					return err
				}
			}
			if s.detach {
				if err := hold(func() error { return join(cmd.Context(), c, args[0], token) }); err != nil {
					return err
				}
				err := s.background(cmd.Context(), c)
				if role, _ := node.RoleIn(c); err == nil && role == state.RoleStore && !s.guest {
					sayRoom(cmd.Context(), os.Stdout, c.Socket)
				}
				return err
			}
			return hold(func() error {
				if err := join(cmd.Context(), c, args[0], token); err != nil {
					return err
				}
				return serve(cmd.Context(), c, super, "")
			})
		},
	}
	nodeFlags(cmd, &s)
	cmd.Flags().BoolVar(&repair, "repair", false, "replace this machine's damaged node: quarantine its state, keep its blocks, and join as a new node")
	return cmd
}

// checkNotMember says what to do if this machine already runs a node: of the token's cluster, or of another, often
// its own after a mistaken unum up.
func checkNotMember(ctx context.Context, c node.Config, token string) error {
	running, err := runningSettings(ctx)
	if err != nil || running == nil {
		return nil // whoever takes the pid file, or joins, says what is wrong
	}
	for _, v := range running {
		if v.Name == "dir" {
			c.Dir = v.Value
		}
	}
	if member, err := node.Joined(c, token); member {
		return errs.E(errs.Busy, "join", "", "this machine is already a member of that cluster, and its daemon is running").
			WithRemedy("unum status; to join as another kind of node, run sudo unum leave first")
	} else if !errs.Has(err, errs.Exists) {
		return nil
	}
	st, err := getStatus(ctx)
	if err != nil {
		return err
	}
	no := func(why string, args ...any) *errs.Error { return errs.E(errs.Exists, "join", "", why, args...) }
	if len(st.Members) > 1 {
		return no("this machine is a node of another cluster, which has %d members", len(st.Members)).WithRemedy("sudo unum leave, then join again")
	}
	again := "sudo unum down && sudo rm -r " + c.Dir + ", then join again"
	files, err := os.ReadDir(st.Mount)
	if mounted := len(st.Members) == 1 && st.Members[0].Self.GetMounted(); err != nil || !mounted || len(files) > 0 {
		return no("this machine is a cluster of its own already, and all files in %s would be gone", st.Mount).
			WithRemedy("copy the files that you need elsewhere; then %s", again)
	}
	return no("this machine is a cluster of its own already; its shared file system is empty").WithRemedy("%s; files written there in the meantime will be lost", again)
}

const (
	// joinLimit is how long a machine that wants to join knocks: longer than an
	// election there, and than a start of the node it asks.
	joinLimit = 30 * time.Second
	// joinAgain is how long it waits between two attempts.
	joinAgain = 300 * time.Millisecond
	// joinQuiet is how long it does so without a word.
	joinQuiet = 2 * time.Second
)

// join is repeated while the other does not answer yet, and says so when
// that takes long.
func join(ctx context.Context, c node.Config, addr, token string) error {
	if err := c.DiskKey.Open(ctx); err != nil {
		return err
	}
	return knock(ctx, os.Stderr, joinLimit, joinQuiet, addr, func(ctx context.Context) error { return node.Join(ctx, c, addr, token) })
}

func knock(ctx context.Context, out io.Writer, limit, quiet time.Duration, addr string, try func(ctx context.Context) error) error {
	lctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	said := make(chan struct{})
	tell := time.AfterFunc(quiet, func() {
		defer close(said)
		fmt.Fprintf(out, "unum: waiting for %s, which does not answer yet (%v at most; Ctrl-C ends it) ...\n", addr, limit)
	})
	defer func() {
		if !tell.Stop() {
			<-said // nothing is written after it has returned
		}
	}()
	for {
		err := try(lctx)
		again := errs.Transient(err) // one attempt has a limit of its own
		if again && lctx.Err() == nil {
			if clock.Sleep(lctx, joinAgain) {
				continue
			}
		}
		if ctx.Err() == nil && errs.Unanswered(err) {
			return silent(err, addr)
		}
		return err
	}
}

// silent says what to look at when nobody has answered at addr.
func silent(err error, addr string) error {
	for e := err; e != nil; e = errors.Unwrap(e) {
		if has, is := e.(*errs.Error); is && has.Remedy != "" {
			return err
		}
	}
	port := "port 7400"
	if _, p, err := net.SplitHostPort(addr); err == nil {
		port = "port " + p
	}
	return (&errs.Error{Class: errs.ClassOf(err), Err: err}).
		WithRemedy("check that this is the address that unum token prints there, that %s is reachable from this machine, and that unum status there reports healthy", port)
}
