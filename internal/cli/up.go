package cli

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/node"
	"github.com/unum-os/unum/internal/sys/daemon"
)

// without is said of up.
const without = `
Of two nodes without a witness each has everything, but one alone must not
write: it cannot know that the other does not. If the other is lost for good,
--without says so: this node goes on alone, nothing is lost, and the other is
refused from then on. Bring it back as a new one: empty its directory, unum join.
If a larger cluster has lost its majority, use unum recover.
`

// peer is said of up.
const peer = `
Machines find each other when some have new addresses. When all have, --peer says
where one machine of the cluster is now; also while this node runs. Name the same
one on all others: pairs that name each other do not find the rest.
`

// meetLimit bounds the question to a running daemon whether it finds a node.
const meetLimit = 15 * time.Second

// meet tells the daemon that runs where another node is.
func meet(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, meetLimit)
	defer cancel()
	return withDaemon(ctx, socket.Path(), func(c *api.Client) error {
		r, err := c.Node.Meet(ctx, &api.MeetRequest{Addr: addr})
		if err == nil {
			fmt.Printf("unum: %v (%s) is at %s; unum status says how the cluster is\n", ids.Node(r.Node), r.Hostname, addr)
		}
		return err
	})
}

// up starts the node, and makes it first if there is none.
func (s *starting) up(ctx context.Context) error {
	if _, runs, err := daemon.Running(pidPath()); err != nil {
		return err
	} else if runs && s.peer != "" && s.lost == "" && len(s.flags.Args()) == 0 {
		return meet(ctx, s.peer)
	}
	var saved *daemon.Saved
	if s.detach {
		var err error
		if saved, err = savedUnit(ctx); err != nil {
			return err
		}
		if err := s.inherit(saved); err != nil {
			return err
		}
	}
	super := daemon.NewNotifier()
	c, err := s.load()
	if err != nil {
		return err
	}
	if s.detach {
		// A plain word rather than a log's; and systemd would start it again without these flags.
		if err := hold(func() error {
			is, err := isNode(c)
			if err != nil {
				return err
			}
			return checkDir(c, is, saved, unitObstacle(ctx, c))
		}); err != nil {
			return err
		}
		return s.background(ctx, c)
	}
	return hold(func() error {
		was, err := isNode(c)
		if err != nil {
			return err
		}
		if was {
			return serve(ctx, c, super, "")
		}
		if err := node.Found(c); err != nil {
			return err
		}
		return serve(ctx, c, super, founded(c))
	})
}

// isNode reports whether c.Dir holds a node, and refuses the flags that need one if it does not.
func isNode(c node.Config) (bool, error) {
	switch is, err := node.Exists(c.Dir); {
	case is || err != nil:
		return is, err
	case c.Peer != "":
		return false, errs.E(errs.NotFound, "look for the others", c.Dir, "there is no node here").WithRemedy("give its directory by --dir; unum join ADDR TOKEN joins a cluster")
	case c.Without != 0:
		return false, errs.E(errs.NotFound, "go on alone", c.Dir, "there is no node here").WithRemedy("give its directory by --dir; where there is none, unum up without --without makes a new cluster, unum join ADDR TOKEN joins one")
	}
	return false, nil
}

func upCommand() *cobra.Command {
	var s starting
	cmd := &cobra.Command{
		Use:     "up",
		Short:   "Start this machine as a node; the first time, as a cluster of one",
		Long:    "Start this machine as a node; the first time, as a cluster of one.\n" + without + peer + exitCodes,
		Example: "  unum up\n  unum up -d\n  unum up --without n2\n  unum up --peer 192.168.1.20\n  unum up --dir /srv/unum --labels place=attic,failure-domain=rack1",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !s.detach && supervised() {
				return s.runAsService(cmd.Context(), cmd.Flags().Changed("log-file"))
			}
			return s.up(cmd.Context())
		},
	}
	nodeFlags(cmd, &s)
	cmd.Flags().StringVar(&s.lost, "without", "", "the other one of two nodes, which is lost for good")
	cmd.Flags().StringVar(&s.peer, "peer", "", "HOST or HOST:PORT of one machine of the cluster, the same on all others, if they do not find each other")
	return cmd
}
