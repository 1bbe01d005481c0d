package sitecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

// Labels joins the labels that a user has typed. Only the word none stands for no labels, so that an unset variable lifts no requirement.
func Labels(words []string) (string, error) {
	switch text := strings.Join(cleaned(words), ","); {
	case strings.EqualFold(text, "none"):
		return "", nil
	case !strings.Contains(text, "="):
		return "", errors.New("want labels such as country=de, or none")
	default:
		return text, nil
	}
}

// EndorseCommand returns unum endorse.
func EndorseCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "endorse [SUBJECT LABEL...]", Short: "Vouch for the labels that volumes can require",
		Long: `Replace the endorsed labels of a subject, or list all. The label none removes them. The files of a
volume with --require go only to subjects that have its labels. A subject is one of:

  NODE           a server node, a witness or a client
  token:ID       the machines that join with a token of unum token list
  site:NAME      a linked site, for its mirrors, users and jobs
  share:NAME     the clients of a share
  backup:DEST    the destination of unum backup create, or of unum volume send --to;
                 for a bucket, write backup:https://HOST/BUCKET/PREFIX
  console        the browsers that use the console

This prevents accidents. It does not keep a user who may read a file from copying it elsewhere.`,
		Example: "  sudo unum endorse n1 country=de\n  sudo unum endorse site:annex country=de tier=secure\n  sudo unum endorse",
	}
	asJSON := cmd.Flags().Bool("json", false, "list as JSON")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				return listEndorsements(ctx, c, cmd.OutOrStdout(), *asJSON)
			})
		}
		labels, err := Labels(args[1:])
		if err != nil {
			return err
		}
		return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
			_, err := c.Endorsed.Endorse(ctx, &api.Endorsement{Subject: cleaned(args)[0], Labels: labels})
			return err
		})
	}
	return cmd
}

func listEndorsements(ctx context.Context, c *api.Client, out io.Writer, asJSON bool) error {
	r, err := c.Endorsed.List(ctx, &api.ListEndorsementsRequest{})
	if err != nil {
		return err
	}
	type row struct {
		Subject  string   `json:"subject"`
		Labels   []string `json:"labels"`
		Endpoint string   `json:"endpoint,omitempty"`
	}
	rows, w := []row{}, table.New(out)
	fmt.Fprintln(w, "SUBJECT\tLABELS")
	for _, e := range r.Endorsements {
		rows = append(rows, row{e.Subject, strings.Split(e.Labels, ","), e.Endpoint})
		if e.Endpoint != "" {
			e.Labels += " (only at " + e.Endpoint + ")"
		}
		fmt.Fprintf(w, "%s\t%s\n", cell(e.Subject), cell(e.Labels))
	}
	if asJSON {
		return cmdenv.JSON(out, rows)
	}
	return w.Flush()
}
