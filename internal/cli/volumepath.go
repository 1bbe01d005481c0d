package cli

import (
	"context"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

// byPath has all commands from c on take a volume's path for its name, where their usage line
// begins with VOLUME.
func byPath(c *cobra.Command) {
	for _, sub := range c.Commands() {
		byPath(sub)
	}
	_, takes, _ := strings.Cut(c.Use, " ")
	if !strings.HasPrefix(strings.TrimPrefix(takes, "["), "VOLUME") {
		return
	}
	run, all := c.RunE, strings.Contains(takes, "VOLUME...")
	c.RunE = func(c *cobra.Command, args []string) (err error) {
		for i, a := range args {
			if (i == 0 || all) && (strings.Contains(a, "/") || a == "." || a == "..") { // no name is like that
				if args[i], err = volumeAt(c, a); err != nil {
					return err
				}
			}
		}
		return run(c, args)
	}
}

// volumeAt returns the name of the volume whose root is at a path. A path further in is refused:
// who deletes or restores it does not mean all of the volume.
func volumeAt(cmd *cobra.Command, path string) (string, error) {
	at, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	var names []string
	if err := cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
		all, err := api.AllVolumes(ctx, c.Volumes, true)
		if err != nil {
			return err
		}
		real, _ := filepath.EvalSymlinks(at) // only now: without a quorum the tree would keep it waiting
		for _, v := range all {
			if m := string(v.Mount); m != "" && (m == at || m == real) {
				names = append(names, v.Name)
			}
		}
		return nil
	}); err != nil {
		return "", err
	}
	switch len(names) {
	case 0:
		return "", errs.E(errs.NotFound, "", seen(path), "no volume has its root there").WithRemedy("unum volume list")
	case 1:
		return names[0], nil
	}
	return "", errs.E(errs.Invalid, "", seen(path), "it may mean %s", strings.Join(names, " or ")).WithRemedy("give the name of one of these volumes") // of which some are half made
}
