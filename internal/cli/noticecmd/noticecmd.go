// Package noticecmd implements unum notify and unum notices.
package noticecmd

import (
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/notice"
)

// Commands returns the subcommands.
func Commands() []*cobra.Command { return []*cobra.Command{notifyCommand(), noticesCommand()} }

func notifyCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "notify USER [TEXT...]", Short: "Send a notice to a user's terminals and console", Args: cobra.MinimumNArgs(1), SuggestFor: []string{"write", "wall"},
		Long: `Show a short text on every terminal at which the user is logged in, on any node, and in the user's
web console. If there is none, or mesg n is set, the notice waits. Without TEXT it is read from
standard input. A notice has at most 2,000 bytes and 40 lines, and control characters become "?".`,
		Example: "  unum notify ana 'the results are in /unum/runs/7'\n  make 2>&1 | tail -3 | unum notify $USER",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if args[0] == "" { // the API would take it for the caller
				return errors.New("the user's name is empty")
			}
			const most = 2 * notice.MaxText // the daemon refuses this much, even with CRLF
			text := []byte(strings.Join(args[1:], " "))
			if len(args) == 1 {
				text, err = cmdenv.Input(cmd.Context(), "notice", most, false)
			}
			if err != nil {
				return err
			} else if len(text) >= most {
				return notice.ErrTooLong
			}
			return ask(cmd, func(ctx context.Context, c api.NoticesClient) error {
				_, err := c.Send(ctx, &api.SendNoticeRequest{Recipient: api.Text(args[0]), Text: text})
				return err
			})
		},
	}
	cmd.Flags().SetInterspersed(false) // the text may have words that begin with a dash
	return cmd
}

// ask is cmdenv.Ask without the advice to use sudo, which would read root's notices.
func ask(cmd *cobra.Command, f func(context.Context, api.NoticesClient) error) error {
	ctx, cancel := context.WithTimeout(cmd.Context(), cmdenv.AskLimit)
	defer cancel()
	return cmdenv.Connect(ctx, func(c *api.Client) error { return f(ctx, c.Notices) })
}

// noticeJSON is a notice as --json shows it.
type noticeJSON struct {
	Number uint64    `json:"number"`
	Time   time.Time `json:"time"`
	Sender string    `json:"sender"`
	Node   string    `json:"node"`
	Text   string    `json:"text"`
}

func noticesCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "notices", Short: "Read your notices", Args: cobra.NoArgs,
		Long: `Print your unread notices, the oldest first, and mark them as read. A notice that a terminal has
shown counts as read. --json prints an array with the keys number, time, sender, node and text.`,
		Example: "  unum notices\n  unum notices --all",
	}
	all, asJSON := cmd.Flags().Bool("all", false, "include those that you have read"), cmd.Flags().Bool("json", false, "as JSON")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var list []*api.Notice
		req := &api.ListNoticesRequest{}
		if *all {
			req.After = new(uint64)
		}
		err := ask(cmd, func(ctx context.Context, c api.NoticesClient) error {
			for {
				r, err := c.List(ctx, req)
				if len(r.GetNotices()) == 0 {
					return err
				}
				list = append(list, r.Notices...)
				req.After = &list[len(list)-1].Number
			}
		})
		if err == nil {
			err = printNotices(cmd.OutOrStdout(), list, *asJSON)
		}
		if err != nil || len(list) == 0 {
			return err
		}
		return ask(cmd, func(ctx context.Context, c api.NoticesClient) error {
			_, err := c.MarkRead(ctx, &api.MarkNoticesRequest{Through: *req.After})
			return err
		})
	}
	return cmd
}

func printNotices(out io.Writer, list []*api.Notice, asJSON bool) error {
	columns, _, _ := term.GetSize(int(os.Stdout.Fd())) // 0 without a terminal
	rows, text := []noticeJSON{}, []string{}
	for _, n := range list {
		rows, text = append(rows, noticeJSON{n.Number, n.Time.AsTime().Local(), n.Sender, n.Node, n.Text}), append(text, notice.Format(n, columns))
	}
	if asJSON {
		return cmdenv.JSON(out, rows)
	}
	_, err := io.WriteString(out, strings.Join(text, "\n"))
	return err
}
