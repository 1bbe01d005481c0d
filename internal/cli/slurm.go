package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/slurm"
	"github.com/unum-os/unum/internal/cli/slurm/links"
	"github.com/unum-os/unum/internal/job/step"
)

func slurmCommands() []*cobra.Command {
	cmd := &cobra.Command{
		Use:   "slurm",
		Short: "Use the queue through Slurm's commands",
		Long: `Run Slurm's commands on Unum's queue, so that job scripts and workflow tools work unchanged.
After unum slurm install, each command is also available under its own name.`,
		Example: `  unum slurm install ~/.local/bin
  unum slurm squeue --me`,
	}
	cmd.AddCommand(slurmInstallCommand())
	for _, c := range slurm.Commands() {
		cmd.AddCommand(slurmSubcommand(c))
	}
	return []*cobra.Command{cmd}
}

// slurmSubcommand leaves all arguments to c, because Slurm's options follow other rules than Unum's flags.
func slurmSubcommand(c slurm.Command) *cobra.Command {
	return &cobra.Command{
		Use:                   strings.TrimSpace(c.Name + " [OPTION...] " + c.Operands),
		Short:                 c.Summary,
		Long:                  fmt.Sprintf("%s. unum slurm %s --help lists the options.", c.Summary, c.Name),
		Example:               "  unum slurm " + c.Name + " " + c.Example,
		Hidden:                c.Internal,
		DisableFlagParsing:    true,
		DisableFlagsInUseLine: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Exit(c.Run(cmd.Context(), args, os.Stdout, os.Stderr))
		},
	}
}

func slurmInstallCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "install DIR",
		Short: "Create links named sbatch, squeue, srun and so on",
		Long: `Create DIR and, in it, links to this program named sbatch, squeue, scancel, sacct, sinfo, srun,
salloc, sbcast, scontrol, sacctmgr, sshare and unum-rsh. If one of these names belongs to another
program, nothing is changed.
Jobs that call these commands need the links on every node, for example in /unum.`,
		Example: `  sudo unum slurm install /usr/local/bin
  unum slurm install /unum/home/bin`,
		Args: cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			return errs.Wrap(installSlurm(args[0]), "slurm install", "")
		},
	}
}

func installSlurm(dir string) error {
	program, err := step.Program()
	if err != nil {
		return err
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return err
	}
	if err := links.Install(dir, program); err != nil {
		return err
	}
	fmt.Printf("Slurm's commands are in %s.\n", dir)
	if !slices.Contains(filepath.SplitList(os.Getenv("PATH")), dir) {
		fmt.Println("Add that directory to PATH.")
	}
	return nil
}
