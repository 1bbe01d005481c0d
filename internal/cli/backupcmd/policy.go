package backupcmd

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/backup/repo"
)

// policy holds the flags that are the same for every backup to a destination.
type policy struct {
	recipients []string
	fullEvery  int
	appendOnly bool
	keep       repo.Retention
}

func (p *policy) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringArrayVar(&p.recipients, "recipient", nil, "encrypt for this age public `KEY`, and include secrets (repeatable)")
	cmd.Flags().IntVar(&p.fullEvery, "full-every", repo.DefaultChain, "make every `N`th backup a full one")
	cmd.Flags().BoolVar(&p.appendOnly, "append-only", false, "from now on, never replace or delete anything in DEST; prune it from elsewhere")
	addRetentionFlags(cmd, &p.keep)
}

func addRetentionFlags(cmd *cobra.Command, keep *repo.Retention) {
	cmd.Flags().UintVar(&keep.Last, "keep-last", 0, "keep the latest `N` backups")
	cmd.Flags().UintVar(&keep.Daily, "keep-daily", 0, "keep the last backup of each of `N` days")
	cmd.Flags().UintVar(&keep.Weekly, "keep-weekly", 0, "keep the last backup of each of `N` weeks")
	cmd.Flags().UintVar(&keep.Monthly, "keep-monthly", 0, "keep the last backup of each of `N` months")
}

func (p *policy) check() error {
	if p.fullEvery < 1 || p.fullEvery > repo.MaxChain {
		return fmt.Errorf("--full-every must be between 1 and %d", repo.MaxChain)
	}
	if p.appendOnly && p.keep != (repo.Retention{}) {
		return errors.New("--append-only excludes the --keep flags; run unum backup prune elsewhere, with a key that may delete")
	}
	_, err := repo.ParseRecipients(p.recipients)
	return err
}

// args returns the policy as flags of unum backup create.
func (p *policy) args() (args []string) {
	for _, r := range p.recipients {
		args = append(args, "--recipient="+r)
	}
	if p.appendOnly {
		args = append(args, "--append-only")
	}
	if p.fullEvery != repo.DefaultChain {
		args = append(args, fmt.Sprint("--full-every=", p.fullEvery))
	}
	for period, n := range map[string]uint{"last": p.keep.Last, "daily": p.keep.Daily, "weekly": p.keep.Weekly, "monthly": p.keep.Monthly} {
		if n > 0 {
			args = append(args, fmt.Sprintf("--keep-%s=%d", period, n))
		}
	}
	slices.Sort(args)
	return args
}
