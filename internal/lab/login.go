package lab

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
)

// User is a cluster user who logs in on clients, from the local account with the same UID.
type User struct {
	Name string
	UID  uint32
}

// Login logs a user in on client nodes, or on all running ones if none is named, and returns their names. It adds
// the user to the cluster if necessary.
func (l *Lab) Login(ctx context.Context, u User, clients ...string) ([]string, error) {
	if l.hooks.Login == nil {
		return nil, errs.E(errs.NotSupported, "lab login", l.name, "the lab's program has no logins")
	}
	s, err := readState(l.dir)
	if err != nil {
		return nil, err
	}
	running := map[Kind][]string{}
	for _, n := range s.Nodes {
		if n.Site == 0 && n.On && n.Proc.alive() && s.Paused[n.Name] == "" {
			running[n.Kind] = append(running[n.Kind], n.Name)
		}
	}
	if len(running[Client]) == 0 || len(running[Store]) == 0 {
		return nil, errs.E(errs.Unavailable, "lab login", l.name, "a client and a storage node must be running").
			WithRemedy("unum lab add --name %s --client", l.name)
	}
	if len(clients) == 0 {
		clients = running[Client]
	}
	from, err := s.node(running[Store][0])
	if err != nil {
		return nil, err
	}
	for i, name := range clients {
		if !slices.Contains(running[Client], name) {
			return clients[:i], errs.E(errs.Invalid, "lab login", name, "it is not a running client")
		}
		if err := l.hooks.Login(ctx, l, s.info(from), name, u); err != nil {
			return clients[:i], errs.Wrap(err, "lab login", name)
		}
	}
	return clients, nil
}

func loginCommand(open opener) *cobra.Command {
	var u User
	c := &cobra.Command{
		Use: "login [NODE...]", Short: "Log a user in on client nodes, which then mount /unum",
		Long: `Log a user in on the given client nodes, or on all of them. A new user is added
to the cluster, and gets the directory /unum/NAME. On each client, the account
with the given UID and root then use /unum as that user.`,
		Example: "  unum lab login\n  unum lab login n5 --user ben --uid 1001",
		RunE: verb(func(ctx context.Context, cmd *cobra.Command, args []string) error {
			l, err := open()
			if err != nil {
				return err
			}
			done, err := l.Login(ctx, u, names(args...)...)
			for _, n := range done {
				fmt.Fprintf(cmd.OutOrStdout(), "%s: uid %d is logged in as %s\n", n, u.UID, u.Name)
			}
			return err
		}),
	}
	c.Flags().StringVar(&u.Name, "user", "ana", "the cluster user's name")
	c.Flags().Uint32Var(&u.UID, "uid", 1000, "the UID of the local account, and of the cluster user if it is new")
	return c
}
