// Package ssocmd implements unum sso, and the part of unum login that uses an identity provider.
package ssocmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/textfile"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/secretcmd"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/signon"
	"github.com/unum-os/unum/internal/service/secret"
)

// Command returns unum sso.
func Command() *cobra.Command {
	root := &cobra.Command{
		Use: "sso", Short: "Let users log in through OpenID Connect or Kerberos",
		Long: `Let the cluster's users log in through an identity provider instead of with tokens. Each must
still be added with unum user add. The commands need an administrator on a server node.`,
		Example: "  sudo unum sso oidc https://id.example.org --client-id unum\n  sudo unum sso allow ana --email ana@example.org",
	}
	root.AddCommand(oidcCommand(), &cobra.Command{
		Use: "kerberos KEYTAB", Short: "Accept the tickets of a Kerberos realm", Args: cobra.ExactArgs(1),
		Long: `Accept tickets for the one service principal in a keytab. The principal NAME of that realm then
logs in as the user NAME. The cluster keeps the keys, so you can delete the file.`,
		Example: "  sudo unum sso kerberos unum.keytab",
		RunE: func(cmd *cobra.Command, args []string) error {
			keytab, err := secretcmd.ReadValue(cmd.Context(), "keytab", args[0], cmd.ErrOrStderr())
			if err != nil {
				return err
			}
			return setProvider(cmd, &api.SetProviderRequest{Change: &api.SetProviderRequest_Keytab{Keytab: keytab}})
		},
	}, &cobra.Command{
		Use: "remove oidc|kerberos", Short: "Remove a provider", Args: cobra.ExactArgs(1), ValidArgs: []string{"oidc", "kerberos"},
		Long: "Remove a provider, and forget who the users are there. Its logins end within an hour.", Example: "  sudo unum sso remove oidc",
		RunE: func(cmd *cobra.Command, args []string) error {
			return setProvider(cmd, &api.SetProviderRequest{Change: &api.SetProviderRequest_Remove{Remove: api.Text(strings.ToLower(args[0]))}})
		},
	}, allowCommand(), &cobra.Command{
		Use: "forget USER", Short: "Forget who a user is at the providers", Args: cobra.ExactArgs(1),
		Long:    "Forget who a user is at the providers, so that tokens work for that user again. To lock a user out, use unum user set.",
		Example: "  sudo unum sso forget ana",
		RunE:    func(cmd *cobra.Command, args []string) error { return setIdentity(cmd, args[0], "", "") },
	}, showCommand())
	return root
}

func setProvider(cmd *cobra.Command, req *api.SetProviderRequest) error {
	return cmdenv.AskLong(cmd, func(ctx context.Context, c *api.Client) error {
		_, err := c.SignOn.SetProvider(ctx, req)
		return err
	})
}

func setIdentity(cmd *cobra.Command, user, email, subject string) error {
	return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
		_, err := c.SignOn.SetIdentity(ctx, &api.UserIdentity{User: api.Text(user), Email: api.Text(email), Subject: api.Text(subject)})
		return err
	})
}

// readText returns the text of a file that an editor may have saved, or "" without a file.
func readText(cmd *cobra.Command, label, file string) (string, error) {
	if file == "" {
		return "", nil
	}
	b, err := secretcmd.ReadValue(cmd.Context(), label, file, cmd.ErrOrStderr())
	text := strings.Trim(string(textfile.Decode(b)), " \t\r\n")
	if err == nil && (text == "" || len(b) > secret.MaxValue || api.Text(text) != text || strings.Contains(text, "\x00")) {
		err = errs.E(errs.Invalid, "read", file, "the %s must be UTF-8 text of 1 to %d bytes", label, secret.MaxValue)
	}
	return text, err
}

func oidcCommand() *cobra.Command {
	var o api.OidcProvider
	var secretFile, caFile string
	cmd := &cobra.Command{
		Use: "oidc ISSUER", Short: "Accept the logins of an OpenID Connect provider", Args: cobra.ExactArgs(1),
		Long: `Accept the logins of an OpenID Connect provider. Register a client there that may use the
authorization code flow and refresh tokens, with the redirect address ` + signon.LoginRedirect + `.
This command prints the further addresses that the console needs. A client without a redirect
address must be allowed the device flow instead.

Each use of this command replaces the provider's settings, except that a client keeps its flow.`,
		Example: "  sudo unum sso oidc https://id.example.org/realms/lab --client-id unum --console",
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.Issuer, o.ClientId = api.Text(args[0]), api.Text(strings.TrimSpace(o.ClientId)); o.ClientId == "" {
				return errors.New("--client-id is required")
			}
			ca, err := readText(cmd, "authority's certificate", caFile)
			if o.Ca = []byte(ca); err == nil {
				o.ClientSecret, err = readText(cmd, "client secret", secretFile)
			}
			if err != nil {
				return err
			}
			o.Flow = api.Text(o.Flow)
			return cmdenv.AskLong(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.SignOn.SetProvider(ctx, &api.SetProviderRequest{Change: &api.SetProviderRequest_Oidc{Oidc: &o}})
				if err != nil {
					return err
				}
				return printRedirects(cmd.OutOrStdout(), r)
			})
		},
	}
	cmd.Flags().StringVar(&o.ClientId, "client-id", "", "the `ID` of the client that you have registered")
	cmd.Flags().StringVar(&secretFile, "client-secret-file", "", "read the client's secret, if it has one, from this `FILE`, or - for standard input")
	cmd.Flags().StringVar(&caFile, "ca", "", "trust only the certificate authority in this `FILE`")
	cmd.Flags().StringVar(&o.UserClaim, "user-claim", "", "take this `CLAIM` for the user's name at the first login; people must be unable to change it")
	cmd.Flags().BoolVar(&o.Console, "console", false, "also accept these logins in the web console, which then always listens")
	cmd.Flags().StringVar(&o.Flow, "flow", "", "the `FLOW` of logins: code or device (default: code, unless the provider refuses the redirect address)")
	return cmd
}

// printRedirects says which flow logins use, and what to register for the code flow.
func printRedirects(out io.Writer, r *api.SignOnSettings) error {
	if len(r.RedirectUrls) == 0 {
		return nil
	}
	text := "Logins use the authorization code flow. The provider must know these redirect addresses:\n"
	if r.Oidc.GetFlow() != signon.CodeFlow {
		text = "Logins use the device flow. For the authorization code flow, register these redirect addresses, and repeat this command with --flow code:\n"
	}
	for _, address := range r.RedirectUrls {
		text += "  " + printable.String(address) + "\n"
	}
	if r.Oidc.GetConsole() {
		text += "Add every other address at which users open a console. On each node, unum sso show prints that node's.\n"
	}
	_, err := io.WriteString(out, text)
	return err
}

func allowCommand() *cobra.Command {
	var email, subject string
	cmd := &cobra.Command{
		Use: "allow USER", Short: "Say who a user is at the OpenID Connect provider", Args: cobra.ExactArgs(1),
		Long: `Say who a user is at the OpenID Connect provider. An email address counts only at the first login,
and only if the provider has verified it. From then on, the provider's subject identifies the user.`,
		Example: "  sudo unum sso allow ana --email ana@example.org",
		RunE: func(cmd *cobra.Command, args []string) error {
			if (email == "") == (subject == "") {
				return errors.New("give either --email or --subject")
			}
			return setIdentity(cmd, args[0], email, subject)
		},
	}
	cmd.Flags().StringVar(&email, "email", "", "the user's email `ADDRESS`")
	cmd.Flags().StringVar(&subject, "subject", "", "the provider's `ID` for the user, which a refused login shows")
	return cmd
}

// settingsJSON is what --json shows.
type settingsJSON struct {
	Issuer    string         `json:"issuer,omitempty"`
	ClientID  string         `json:"client_id,omitempty"`
	UserClaim string         `json:"user_claim,omitempty"`
	Console   bool           `json:"console"`
	Flow      string         `json:"flow,omitempty"`
	Redirects []string       `json:"redirect_urls,omitempty"`
	Kerberos  string         `json:"kerberos_service,omitempty"`
	Users     []identityJSON `json:"users"`
}

type identityJSON struct {
	User      string `json:"user"`
	Email     string `json:"email,omitempty"`
	Subject   string `json:"subject,omitempty"`
	Principal string `json:"principal,omitempty"`
}

func showCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show", Aliases: []string{"list"}, Short: "Show the providers and identities", Args: cobra.NoArgs,
		Long: "Show the providers, and who the users are there. Secrets are not shown.", Example: "  sudo unum sso show",
	}
	asJSON := cmd.Flags().Bool("json", false, "as JSON")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
			r, err := c.SignOn.Show(ctx, &api.ShowSignOnRequest{})
			if err != nil {
				return err
			}
			o, w := r.Oidc, table.New(cmd.OutOrStdout())
			j := settingsJSON{o.GetIssuer(), o.GetClientId(), o.GetUserClaim(), o.GetConsole(), o.GetFlow(), r.RedirectUrls, r.KerberosService, []identityJSON{}}
			for _, id := range r.Identities {
				j.Users = append(j.Users, identityJSON{id.User, id.Email, id.Subject, id.Principal})
			}
			if *asJSON {
				return cmdenv.JSON(cmd.OutOrStdout(), j)
			}
			cell := func(s string) string { return printable.String(cmp.Or(s, "-")) }
			fmt.Fprintf(w, "issuer\t%s\nclient\t%s\nuser claim\t%s\nconsole\t%t\n", cell(j.Issuer), cell(j.ClientID), cell(j.UserClaim), j.Console)
			fmt.Fprintf(w, "flow\t%s\nredirects\t%s\n", cell(j.Flow), cell(strings.Join(j.Redirects, " ")))
			fmt.Fprintf(w, "kerberos\t%s\n\nUSER\tEMAIL\tSUBJECT\tPRINCIPAL\n", cell(j.Kerberos))
			for _, id := range j.Users {
				fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", id.User, cell(id.Email), cell(id.Subject), cell(id.Principal))
			}
			return w.Flush()
		})
	}
	return cmd
}
