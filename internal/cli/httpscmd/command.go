// Package httpscmd implements unum https.
package httpscmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/secretcmd"
	"github.com/unum-os/unum/internal/control/api"
)

// pollEvery is how often renew asks for the result.
const pollEvery = 300 * time.Millisecond

// A call is a subcommand's work with the daemon.
type call func(ctx context.Context, c api.HTTPSClient, cmd *cobra.Command, args []string) error

func with(ask func(*cobra.Command, func(context.Context, *api.Client) error) error, f call) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		for i := range args {
			args[i] = api.Text(args[i])
		}
		return ask(cmd, func(ctx context.Context, c *api.Client) error { return f(ctx, c.HTTPS, cmd, args) })
	}
}

// Command returns the subcommand.
func Command() *cobra.Command {
	root := &cobra.Command{
		Use: "https", Short: "Manage the host names of services and their certificates",
		Long: `A service with --host gets the HTTPS requests for that name, on every node. Its certificate is an
imported one, or comes from the ACME server that an administrator has chosen, or else from the
cluster's own authority. All subcommands but list and ca need an administrator.`,
		Example: "  sudo unum https acme letsencrypt --agree-tos\n  sudo unum https allow '*.example.org' ana\n  unum https list",
	}
	root.AddCommand(listCommand(), acmeCommand(), importCommand(), &cobra.Command{
		Use: "allow PATTERN USER", Short: "Let a user give host names to services", Args: cobra.ExactArgs(2),
		Long:    "Grant a host name, or with *.DOMAIN all names below a domain, to one user. The most specific pattern decides.",
		Example: "  sudo unum https allow shop.example.org ana\n  sudo unum https allow '*.ben.example.org' ben",
		RunE: with(cmdenv.Ask, func(ctx context.Context, c api.HTTPSClient, _ *cobra.Command, args []string) error {
			_, err := c.Allow(ctx, &api.HostGrant{Pattern: args[0], User: args[1]})
			return err
		}),
	}, &cobra.Command{
		Use: "disallow PATTERN", Short: "Remove the grant of host names", Args: cobra.ExactArgs(1),
		Long: "Remove a grant. This fails while a service depends on it.", Example: "  sudo unum https disallow shop.example.org",
		RunE: with(cmdenv.Ask, func(ctx context.Context, c api.HTTPSClient, _ *cobra.Command, args []string) error {
			_, err := c.Disallow(ctx, &api.HTTPSName{Name: args[0]})
			return err
		}),
	}, &cobra.Command{
		Use: "remove NAME", Aliases: []string{"rm"}, Short: "Remove an imported certificate", Args: cobra.ExactArgs(1),
		Long: "Remove an imported certificate. Its hosts get one by ACME or from the cluster's authority.", Example: "  sudo unum https remove wildcard",
		RunE: with(cmdenv.Ask, func(ctx context.Context, c api.HTTPSClient, _ *cobra.Command, args []string) error {
			_, err := c.Remove(ctx, &api.HTTPSName{Name: args[0]})
			return err
		}),
	}, &cobra.Command{
		Use: "renew HOST", Short: "Order a certificate now", Args: cobra.ExactArgs(1), RunE: with(cmdenv.AskLong, renew),
		Long:    "Order a host's certificate now, and wait for the result. Renewal is automatic; use this after fixing\nthe cause of a failure.",
		Example: "  sudo unum https renew shop.example.org",
	}, &cobra.Command{
		Use: "ca", Short: "Print the certificate of the cluster's authority", Args: cobra.NoArgs,
		Long: "Print the certificate that clients must trust for hosts whose certificates the cluster issues itself.", Example: "  unum https ca > unum-ca.crt",
		RunE: with(cmdenv.Ask, func(ctx context.Context, c api.HTTPSClient, cmd *cobra.Command, _ []string) error {
			r, err := c.List(ctx, &api.ListHostsRequest{})
			if err == nil {
				_, err = cmd.OutOrStdout().Write(r.Authority)
			}
			return err
		}),
	})
	return root
}

func renew(ctx context.Context, c api.HTTPSClient, cmd *cobra.Command, args []string) error {
	change, err := c.Renew(ctx, &api.HTTPSName{Name: args[0]})
	if err != nil {
		return err
	}
	for clock.Sleep(ctx, pollEvery) {
		r, err := c.List(ctx, &api.ListHostsRequest{})
		if err != nil {
			return err
		}
		i := slices.IndexFunc(r.Hosts, func(h *api.HostStatus) bool { return h.Name == change.Names[0] && (h.Ordering || h.NextOrder != nil) })
		if i < 0 {
			return errs.E(errs.NotFound, "renew", args[0], "its certificate is no longer ordered")
		}
		switch h := r.Hosts[i]; {
		case h.Ordering:
		case h.Problem != "":
			return errs.E(errs.Unavailable, "renew", h.Name, "%s", printable.String(h.Problem))
		default:
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "%s has a certificate until %s\n", h.Name, show(toTime(h.Expires)))
			return err
		}
	}
	return errs.E(errs.Timeout, "renew", args[0], "the order has not finished, and continues").WithRemedy("unum https list")
}

var directories = map[string]string{
	"letsencrypt":         "https://acme-v02.api.letsencrypt.org/directory",
	"letsencrypt-staging": "https://acme-staging-v02.api.letsencrypt.org/directory",
}

func acmeCommand() *cobra.Command {
	req, cmd := new(api.ACMESettings), &cobra.Command{
		Use: "acme SERVER", Short: "Choose the ACME server that issues certificates", Args: cobra.ExactArgs(1),
		ValidArgs: []string{"letsencrypt", "letsencrypt-staging", "off"},
		Long: `Register with an ACME server, and order and renew the hosts' certificates there. SERVER is letsencrypt,
letsencrypt-staging, the URL of a directory, or off. The server must reach port 80 of a node under
each host name. The flags replace those given earlier.`,
		Example: "  sudo unum https acme letsencrypt --agree-tos\n  sudo unum https acme https://ca.internal/acme/directory --ca root.crt --for '*.internal'",
	}
	f := cmd.Flags()
	f.BoolVar(&req.Agree, "agree-tos", false, "agree to the server's terms of service")
	f.StringVar(&req.Email, "email", "", "give the server this contact `ADDRESS`")
	f.StringSliceVar(&req.Patterns, "for", nil, "order only for this `PATTERN`; repeatable (default: all names outside private domains such as .lan)")
	roots := f.String("ca", "", "verify the server with the root certificates in this `FILE`")
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		switch server := args[0]; {
		case directories[server] != "" || strings.Contains(server, "://"):
			req.Directory = api.Text(cmp.Or(directories[server], server))
		case server != "off":
			return errors.New("want letsencrypt, letsencrypt-staging, off, or the URL of an ACME directory")
		}
		if f.Changed("for") && len(req.Patterns) == 0 {
			return errors.New("--for needs a pattern")
		}
		if f.Changed("ca") {
			if req.Roots, err = read(cmd, "--ca", *roots); err != nil {
				return err
			}
		}
		return with(cmdenv.AskLong, func(ctx context.Context, c api.HTTPSClient, _ *cobra.Command, _ []string) error {
			_, err := c.SetACME(ctx, req)
			return err
		})(cmd, args)
	}
	return cmd
}

func read(cmd *cobra.Command, flag, file string) ([]byte, error) {
	if file == "" || strings.Contains(file, "-----BEGIN") { // the usual message would repeat a key
		return nil, fmt.Errorf("%s needs the name of a file", flag)
	}
	b, err := secretcmd.ReadValue(cmd.Context(), flag, file, cmd.ErrOrStderr())
	if err == nil && len(b) == 0 {
		err = fmt.Errorf("the file of %s is empty", flag)
	}
	return b, err
}

func importCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "import NAME", Short: "Store or replace a certificate of your own", Args: cobra.ExactArgs(1),
		Long: `Store a certificate under a name of your choice. All nodes present it for every host that it covers,
also by a wildcard. To renew it, import the next one under the same name.`,
		Example: "  sudo unum https import wildcard --cert fullchain.pem --key privkey.pem",
	}
	chain := cmd.Flags().String("cert", "", "PEM `FILE` with the certificate, followed by its intermediates")
	key := cmd.Flags().String("key", "", "PEM `FILE` with the private key, or - for standard input (default: the certificate's file)")
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		req := &api.ImportCertificateRequest{Name: api.Text(args[0])}
		req.Chain, err = read(cmd, "--cert", *chain)
		if req.Key = req.Chain; err == nil && cmp.Or(*key, *chain) != *chain {
			req.Key, err = read(cmd, "--key", *key)
		}
		if err != nil {
			return err
		}
		return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
			r, err := c.HTTPS.Import(ctx, req)
			if err == nil {
				_, err = fmt.Fprintf(cmd.OutOrStdout(), "certificate %s covers %s\n", req.Name, printable.String(strings.Join(r.Names, ", ")))
			}
			return err
		})
	}
	return cmd
}
