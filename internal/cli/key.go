package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

// accessKeyJSON is an access key as --json shows it.
type accessKeyJSON struct {
	ID       string     `json:"id"`
	Secret   string     `json:"secret,omitempty"` // only when the key is created
	User     string     `json:"user"`
	UID      uint32     `json:"uid"`
	GID      uint32     `json:"gid"`
	Groups   []uint32   `json:"groups"`
	Created  time.Time  `json:"created"`
	Expires  *time.Time `json:"expires"` // null: never
	ReadOnly bool       `json:"read_only"`
	Shares   []string   `json:"shares"` // empty: all
	Problem  string     `json:"problem,omitempty"`
}

func toAccessKeyJSON(k *api.AccessKey) accessKeyJSON {
	j := accessKeyJSON{ID: k.Id, User: k.User, UID: k.Uid, GID: k.Gid, Groups: append([]uint32{}, k.Groups...), Created: k.Created.AsTime().Local(), Problem: k.Problem,
		ReadOnly: k.ReadOnly, Shares: append([]string{}, k.Shares...)}
	if k.Expires != nil {
		j.Expires = new(k.Expires.AsTime().Local())
	}
	return j
}

func (k *accessKeyJSON) owner() string { return cmp.Or(seen(k.User), fmt.Sprintf("uid %d", k.UID)) }

func (k *accessKeyJSON) shares() string { return cmp.Or(strings.Join(k.Shares, ","), "*") }

func (k *accessKeyJSON) access() string {
	if k.ReadOnly {
		return "read-only"
	}
	return "read-write"
}

func (k *accessKeyJSON) expiry() string {
	if k.Expires == nil {
		return "never"
	}
	return k.Expires.Format(time.DateTime)
}

func keyCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "key",
		Short: "Manage access keys for S3 and WebDAV",
		Long: `Manage access keys. A client that presents a key acts as the key's user, in S3 and WebDAV shares.
Users manage their own keys, and administrators everybody's. The commands need a server node.`,
		Example: "  unum key create\n  sudo unum key create ana --expires 720h\n  unum key list",
	}
	root.AddCommand(keyCreate(), keyList(), keyRevoke())
	return root
}

func keyCreate() *cobra.Command {
	var life time.Duration
	var shares []string
	var readOnly bool
	var asJSON bool
	cmd := &cobra.Command{
		Use: "create [USER]", Short: "Create an access key and print its secret", Args: cobra.MaximumNArgs(1),
		Long: `Create an access key for yourself or for USER, who is a user of the cluster (unum user list) or has
an account on this machine. The secret is printed only once. S3 clients take the two values as the
access key ID and the secret access key, and WebDAV clients as the user name and the password.

The output is a list of shell variables, which S3 clients read from the environment.`,
		Example: "  unum key create\n  sudo unum key create ana --expires 720h\n  unum key create --share photos --read-only\n  eval \"$(unum key create)\"",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 && args[0] == "" { // an unset shell variable must not yield a key for root
				return errs.E(errs.Invalid, "create access key", "", "the user's name is empty")
			}
			if cmd.Flags().Changed("share") && len(shares) == 0 { // nor one for all shares
				return errs.E(errs.Invalid, "create access key", "", "--share cannot be empty")
			}
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Shares.CreateKey(ctx, &api.CreateAccessKeyRequest{User: api.Text(strings.Join(args, "")), Lifetime: durationpb.New(life),
					ReadOnly: readOnly, Shares: apiTexts(shares)})
				if err != nil {
					return err
				}
				warnIfReadable(os.Stderr, os.Stdout)
				k := toAccessKeyJSON(r.Key)
				if k.Secret = r.Secret; asJSON {
					return cmdenv.JSON(os.Stdout, k)
				}
				_, err = fmt.Printf("# This key acts as %s. Shares: %s, %s. Expires: %s. Its secret is not shown again.\nexport AWS_ACCESS_KEY_ID=%s\nexport AWS_SECRET_ACCESS_KEY=%s\n",
					k.owner(), k.shares(), k.access(), k.expiry(), k.ID, k.Secret)
				return err
			})
		},
	}
	cmd.Flags().StringSliceVar(&shares, "share", nil, "limit the key to the shares with these `NAMES`; may be repeated")
	cmd.RegisterFlagCompletionFunc("share", shareNames)
	cmd.Flags().BoolVar(&readOnly, "read-only", false, "let the key read and list, but change nothing")
	cmd.Flags().Var(units.DurationFlag(&life, 0), "expires", "how long the key is valid; 0 means until it is revoked")
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

// warnIfReadable warns if out, which is about to get a secret, is a file that other users may read.
func warnIfReadable(w io.Writer, out *os.File) {
	if info, err := out.Stat(); err == nil && info.Mode().IsRegular() && info.Mode()&0o044 != 0 {
		fmt.Fprintf(w, "unum: warning: the secret goes to a file that other users may read (mode %o)\ntry: chmod 600 on that file, and umask 077 next time\n", info.Mode().Perm())
	}
}

func keyList() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "list", Short: "List the access keys", Args: cobra.NoArgs,
		Long:    "List your access keys, without their secrets. Administrators see all keys.",
		Example: "  unum key list\n  unum key list --json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			list := []accessKeyJSON{}
			if err := cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Shares.ListKeys(ctx, &api.ListAccessKeysRequest{})
				for _, k := range r.GetKeys() {
					list = append(list, toAccessKeyJSON(k))
				}
				return err
			}); err != nil {
				return err
			}
			if asJSON {
				return cmdenv.JSON(os.Stdout, list)
			}
			w := table.New(os.Stdout)
			fmt.Fprintln(w, "ID\tUSER\tCREATED\tEXPIRES\tSHARES\tACCESS\tSTATE")
			for _, k := range list {
				fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", k.ID, k.owner(), k.Created.Format(time.DateTime), k.expiry(), k.shares(), k.access(), cmp.Or(k.Problem, "valid"))
			}
			return w.Flush()
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

func keyRevoke() *cobra.Command {
	return &cobra.Command{
		Use: "revoke ID", Short: "Revoke an access key", Args: cobra.ExactArgs(1),
		Long:    "Revoke an access key. When the command returns, all nodes refuse new requests with that key,\nincluding URLs that were signed with it. Requests in progress may finish.",
		Example: "  unum key revoke UKQ4ZJ7M2XW5RB3TNC6D",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				_, err := c.Shares.RevokeKey(ctx, &api.RevokeAccessKeyRequest{Id: api.Text(args[0])})
				return err
			})
		},
	}
}
