package cmdenv

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
)

// A Lister asks the daemon for what a shell can offer. If it fails or is slow, the shell offers nothing.
type Lister func(context.Context, *api.Client) ([]cobra.Completion, error)

func (list Lister) ask(cmd *cobra.Command) (out []cobra.Completion, ok bool) {
	ctx, cancel := context.WithTimeout(cmd.Context(), CompleteLimit)
	defer cancel()
	if Connect(ctx, func(c *api.Client) (err error) {
		out, err = list(ctx, c)
		return err
	}) != nil {
		return nil, false
	}
	return out, true
}

// Complete offers a list, in its order, if the subcommand takes another argument.
func Complete(list Lister) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
		if cmd.Args == nil || cmd.Args(cmd, append(args, "another")) == nil {
			if out, ok := list.ask(cmd); ok {
				return out, cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveKeepOrder
			}
		}
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
}

// CompleteFirst offers a list for the first argument only.
func CompleteFirst(list Lister) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) (out []cobra.Completion, _ cobra.ShellCompDirective) {
		if len(args) == 0 {
			out, _ = list.ask(cmd)
		}
		return out, cobra.ShellCompDirectiveNoFileComp
	}
}

// Nodes offers nodes, by number and by host name.
var Nodes = Complete(func(ctx context.Context, c *api.Client) (out []cobra.Completion, err error) {
	st, err := c.Node.Status(ctx, &api.StatusRequest{})
	for _, m := range st.GetMembers() {
		id := ids.Node(m.Id).String()
		if out = append(out, cobra.CompletionWithDesc(id, m.Hostname)); m.Hostname != id {
			out = append(out, cobra.CompletionWithDesc(m.Hostname, id))
		}
	}
	return out, err
})
