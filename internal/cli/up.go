package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/node"
	"github.com/unum-os/unum/internal/sys/daemon"
	"github.com/unum-os/unum/internal/sys/fscrypt"
)

// without is said of up.
const without = `
In a two-node cluster without a witness, both nodes have all the data, but neither can
write without the other. If one is permanently lost, start the other with --without
and the lost node's ID. It continues alone, loses no data and refuses the lost node
from then on. To bring that machine back, empty its data directory and run unum join.
If a larger cluster has lost its majority, use unum recover.
`

// peer is said of up.
const peer = `
Nodes find each other again when some of their addresses change. If all addresses
have changed, choose one node and pass its new address to --peer on all the others,
even if they are running. Using different addresses can split the nodes into groups.
`

// meetLimit bounds the question to a running daemon whether it finds a node.
const meetLimit = 15 * time.Second

// meet tells the daemon that runs where another node is.
func meet(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, meetLimit)
	defer cancel()
	return cmdenv.Connect(ctx, func(c *api.Client) error {
		r, err := c.Node.Meet(ctx, &api.MeetRequest{Addr: addr})
		if err == nil {
			name := ids.Node(r.Node).String()
			if r.Hostname != name {
				name += " (" + r.Hostname + ")"
			}
			fmt.Printf("unum: %s is at %s; unum status shows the state of the cluster\n", name, addr)
		}
		return err
	})
}

// up starts the node, and makes it first if there is none.
func (s *starting) up(ctx context.Context) error {
	if _, runs, err := daemon.Running(pidPath()); err != nil {
		return err
	} else if runs && s.peer != "" && s.lost == "" && !s.restored && len(s.flags.Args()) == 0 {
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
			return checkDir(c, is && !fscrypt.Locked(c.Dir), saved, unitObstacle(ctx, c)) // a locked directory may be empty
		}); err != nil {
			return err
		}
		return s.background(ctx, c)
	}
	return hold(func() error {
		if err := s.awaitDataDir(ctx, c, super); err != nil {
			return unlessTerminated(err)
		}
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
	case errors.Is(err, fscrypt.ErrLocked): // the daemon unlocks it, or says why it cannot
		return true, nil
	case is || err != nil:
		return is, err
	case c.Peer != "":
		return false, errs.E(errs.NotFound, "contact the peer", c.Dir, "there is no node here").WithRemedy("give its directory with --dir; unum join ADDR TOKEN joins a cluster")
	case c.Restored:
		return false, errs.E(errs.NotFound, "start a restored node", c.Dir, "there is no node here").WithRemedy("give its directory with --dir")
	case c.Without != 0:
		return false, errs.E(errs.NotFound, "continue without a node", c.Dir, "there is no node here").WithRemedy("give its directory with --dir; if there is none, omit --without to create a new cluster, or join one with unum join ADDR TOKEN")
	}
	return false, nil
}

func upCommand() *cobra.Command {
	var s starting
	cmd := &cobra.Command{
		Use:     "up",
		Short:   "Start this machine's node, or create a one-node cluster",
		Long:    "Start this machine's node. If the machine is not a node, create a one-node cluster.\n" + without + peer + exitCodes,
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
	cmd.Flags().StringVar(&s.lost, "without", "", "continue without this permanently lost node of a two-node cluster")
	cmd.Flags().BoolVar(&s.restored, "restored", false, "accept old copies of the other nodes, after all machines were restored from snapshots; give it on all")
	cmd.Flags().StringVar(&s.peer, "peer", "", "HOST or HOST:PORT of one node, if the nodes cannot find each other; use the same on all")
	return cmd
}
