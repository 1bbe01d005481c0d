package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/auth/passwd"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/offlinecmd"
	"github.com/unum-os/unum/internal/cli/ssocmd"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/node/apiserver"
)

// userJSON is a user as --json shows it.
type userJSON struct {
	Name     string   `json:"name"`
	UID      uint32   `json:"uid"`
	GID      uint32   `json:"gid"`
	Groups   []uint32 `json:"groups"`
	Admin    bool     `json:"admin"`
	Disabled bool     `json:"disabled"`
}

func toUserJSON(u *api.User) userJSON {
	return userJSON{u.Name, u.Uid, u.Gid, append([]uint32{}, u.Groups...), u.Admin, u.Disabled}
}

func userCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "user",
		Short: "Manage the cluster's users",
		Long: `Manage the cluster's users. You need not add the local users of server nodes, because the cluster
trusts those nodes and identifies their users by name (see unum user map). Client nodes are not
trusted, so their users must run unum login with a token from unum user invite.`,
		Example: "  unum user add ana --uid 1000\n  unum user invite ana\n  unum user list",
	}
	root.AddCommand(userList(), userAdd(), userSet(), userRemove(), userInvite(), userMap())
	return root
}

func userList() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "list", Short: "List the users", Args: cobra.NoArgs, Example: "  unum user list\n  unum user list --json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Users.List(ctx, &api.ListUsersRequest{})
				if err != nil {
					return err
				}
				list := []userJSON{}
				w := table.New(os.Stdout)
				fmt.Fprintln(w, "USER\tUID\tGID\tGROUPS\tADMIN\tDISABLED")
				yes := map[bool]string{true: "yes", false: "no"}
				for _, u := range r.Users {
					list = append(list, toUserJSON(u))
					fmt.Fprintf(w, "%s\t%d\t%d\t%s\t%s\t%s\n", u.Name, u.Uid, u.Gid, fmt.Sprint(u.Groups), yes[u.Admin], yes[u.Disabled])
				}
				if asJSON {
					return cmdenv.JSON(os.Stdout, list)
				}
				return w.Flush()
			})
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

// userFlags are what can be said of a user.
func userFlags(cmd *cobra.Command, u *api.User, groups *[]uint) {
	f := cmd.Flags()
	f.Uint32Var(&u.Uid, "uid", 0, "the cluster UID (see unum user map --all); must not be 0")
	f.Uint32Var(&u.Gid, "gid", 0, "the primary group (default: the same as the UID)")
	f.UintSliceVar(groups, "groups", nil, "supplementary groups")
	f.BoolVar(&u.Admin, "admin", false, "allow the user to administer the cluster")
	f.BoolVar(&u.Disabled, "disabled", false, "deny the user all access, immediately and on all nodes")
}

func gids(list []uint) ([]uint32, error) {
	var out []uint32
	for _, g := range list {
		if g > 1<<32-2 {
			return nil, errs.E(errs.Invalid, "", "", "group ID %d is out of range", g)
		}
		out = append(out, uint32(g))
	}
	return out, nil
}

func userAdd() *cobra.Command {
	var u api.User
	var groups []uint
	cmd := &cobra.Command{
		Use: "add NAME", Short: "Add a user", Args: cobra.ExactArgs(1), Example: "  unum user add ana --uid 1000 --groups 27,100\n  unum user add ops --uid 900 --admin",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if u.Uid == 0 {
				return errs.E(errs.Invalid, "add user", args[0], "--uid is needed, and must not be 0")
			}
			if !cmd.Flags().Changed("gid") {
				u.Gid = u.Uid
			}
			u.Name = args[0]
			if u.Groups, err = gids(groups); err != nil {
				return err
			}
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				if old, err := findUser(ctx, c, u.Name); err != nil {
					return err
				} else if old != nil {
					return errs.E(errs.Exists, "add user", u.Name, "the user already exists, with uid %d", old.Uid).WithRemedy("unum user set %s", u.Name)
				}
				_, err := c.Users.Put(ctx, &api.PutUserRequest{User: &u})
				return err
			})
		},
	}
	userFlags(cmd, &u, &groups)
	return cmd
}

func findUser(ctx context.Context, c *api.Client, name string) (*api.User, error) {
	r, err := c.Users.List(ctx, &api.ListUsersRequest{})
	if err != nil {
		return nil, err
	}
	for _, u := range r.Users {
		if u.Name == name {
			return u, nil
		}
	}
	return nil, nil
}

func userSet() *cobra.Command {
	var u api.User
	var groups []uint
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change the given attributes of a user", Args: cobra.ExactArgs(1), Example: "  unum user set ana --disabled\n  unum user set ana --disabled=false --admin",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				old, err := findUser(ctx, c, args[0])
				if err != nil {
					return err
				}
				if old == nil {
					return errs.E(errs.NotFound, "set user", args[0], "there is no such user").WithRemedy("unum user add %s --uid UID", args[0])
				}
				is := cmd.Flags().Changed
				if is("uid") {
					old.Uid = u.Uid
				}
				if is("gid") {
					old.Gid = u.Gid
				}
				if is("groups") {
					if old.Groups, err = gids(groups); err != nil {
						return err
					}
				}
				if is("admin") {
					old.Admin = u.Admin
				}
				if is("disabled") {
					old.Disabled = u.Disabled
				}
				_, err = c.Users.Put(ctx, &api.PutUserRequest{User: old})
				return err
			})
		},
	}
	userFlags(cmd, &u, &groups)
	return cmd
}

func userRemove() *cobra.Command {
	return &cobra.Command{
		Use: "rm NAME", Short: "Remove a user and revoke their access keys, but keep their files and their entries of unum record", Args: cobra.ExactArgs(1), Example: "  unum user rm ana",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				_, err := c.Users.Drop(ctx, &api.DropUserRequest{Name: args[0]})
				return err
			})
		},
	}
}

func userInvite() *cobra.Command {
	var life time.Duration
	cmd := &cobra.Command{
		Use: "invite NAME", Short: "Print a single-use token for logging in from a client node", Args: cobra.ExactArgs(1),
		Long: `Print a single-use token with which a cluster user (unum user add) logs in from a client
node. On a server node, root and administrators can invite anyone, and users can invite
themselves. Send the token privately. On the client node, the user runs

  unum login

and enters the token, at the terminal or on standard input. That local account then acts as the
cluster user, which unum whoami shows. To set up a client node, run unum token --client here
and unum join --client there.`,
		Example: "  unum user invite ana\n  unum user invite --expires 10m ana | ssh laptop unum login",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Users.Invite(ctx, &api.InviteRequest{User: args[0], Lifetime: durationpb.New(life)})
				if err == nil {
					fmt.Println(r.Token)
				}
				return err
			})
		},
	}
	cmd.Flags().Var(units.DurationFlag(&life, apiserver.InviteLife), "expires", "how long the token is valid; 0 selects the default")
	return cmd
}

// accountFlag adds the flag with which root acts for another local account. The result is nil if it is not given.
func accountFlag(cmd *cobra.Command) func() (*uint32, error) {
	name := cmd.Flags().String("account", "", "for this local account, given by name or UID (root only)")
	return func() (*uint32, error) {
		if *name == "" {
			return nil, nil
		}
		number := *name
		if u, err := passwd.ByName(*name); err == nil {
			number = u.Uid
		}
		uid, err := strconv.ParseUint(number, 10, 31)
		if err != nil {
			return nil, errs.E(errs.NotFound, "find account", *name, "this machine has no such account")
		}
		return new(uint32(uid)), nil
	}
}

func loginCommand() *cobra.Command {
	var oidc, device, kerberos bool
	var account func() (*uint32, error)
	cmd := &cobra.Command{
		Use: "login", Short: "Log in to the cluster from this client node", Args: cobra.NoArgs,
		Long: `Log in to the cluster from this client node, with a token that unum user invite printed on a
server node. The token is read from standard input, because other users can read command lines.
Your local account then acts as the cluster user. The daemon keeps the credential and renews it
for 30 days.

The first account that logs in also gets /unum, which is mounted when this command returns. Other
accounts cannot use it. Run the command without sudo, or only root is logged in.`,
		Example: "  unum login\n  unum login < token\n  unum login --oidc",
		RunE: func(cmd *cobra.Command, _ []string) error {
			uid, err := account()
			if err != nil {
				return err
			}
			var r *api.LoginResponse
			switch {
			case oidc && kerberos:
				err = errors.New("give either --oidc or --kerberos")
			case device && !oidc:
				err = errors.New("--device needs --oidc")
			case oidc:
				r, err = ssocmd.LoginOIDC(cmd, uid, device)
			case kerberos:
				r, err = ssocmd.LoginKerberos(cmd, uid)
			default:
				r, err = loginWithToken(cmd, uid)
			}
			if err != nil {
				return err
			}
			fmt.Printf("logged in as %s (uid %d); renewed until %s\n", r.User.Name, r.User.Uid, r.Renewable.AsTime().Local().Format(time.DateTime))
			switch {
			case r.MountProblem != "":
				fmt.Fprintf(os.Stderr, "unum: this login has no shared file system: %s\n", r.MountProblem)
			case r.Mount != "" && uid == nil && os.Geteuid() == 0:
				fmt.Printf("%s is mounted, for root only\n", r.Mount)
			case r.Mount != "":
				fmt.Printf("%s is mounted\n", r.Mount)
			}
			return nil
		},
	}
	account = accountFlag(cmd)
	cmd.Flags().BoolVar(&oidc, "oidc", false, "log in through the cluster's OpenID Connect provider, with a browser on any machine")
	cmd.Flags().BoolVar(&device, "device", false, "with --oidc: confirm a code at the provider, even if the cluster prefers a redirect")
	cmd.Flags().BoolVar(&kerberos, "kerberos", false, "log in with your Kerberos ticket, until it expires")
	return cmd
}

func loginWithToken(cmd *cobra.Command, account *uint32) (r *api.LoginResponse, _ error) {
	text, err := cmdenv.Input(cmd.Context(), "login token", maxTokenInput, true)
	if err != nil {
		return nil, err
	}
	err = cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) (err error) {
		r, err = c.Users.Login(ctx, &api.LoginRequest{Token: string(text), Account: account})
		return err
	})
	return r, err
}

func logoutCommand() *cobra.Command {
	var account func() (*uint32, error)
	cmd := &cobra.Command{
		Use: "logout", Short: "Log out of the cluster on this client node", Args: cobra.NoArgs, Example: "  unum logout",
		Long: `Log out of the cluster on this client node. If /unum is yours, it is unmounted, and programs that
still use it get errors. Changes that cannot be flushed are kept for unum lost, and the command
then fails although you are logged out. Unsent offline changes wait for your next login.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			uid, err := account()
			if err != nil {
				return err
			}
			return cmdenv.AskLong(cmd, func(ctx context.Context, c *api.Client) error {
				unsent := offlinecmd.Summarize(ctx).Total()
				_, err := c.Users.Logout(ctx, &api.LogoutRequest{Account: uid})
				if unsent.Changes > 0 && offlinecmd.Summarize(ctx).Total().Changes == 0 { // else the mount is another account's
					fmt.Fprintf(os.Stderr, "unum: warning: %s not sent yet; log in here again as the same user to send them\n", unsent.Waiting())
				}
				return err
			})
		},
	}
	account = accountFlag(cmd)
	return cmd
}

func whoamiCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "whoami", Short: "Show your identity in the cluster", Args: cobra.NoArgs, Example: "  unum whoami\n  unum whoami --json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Users.Whoami(ctx, &api.WhoamiRequest{})
				if err != nil {
					return err
				}
				if asJSON {
					out := map[string]any{"principal": r.Principal, "vouched": r.Vouched}
					if r.User != nil {
						out["user"] = toUserJSON(r.User)
					}
					if r.Expires != nil {
						out["expires"] = r.Expires.AsTime()
					}
					return cmdenv.JSON(os.Stdout, out)
				}
				fmt.Println(r.Principal)
				return nil
			})
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}
