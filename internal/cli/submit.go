package cli

import (
	"os"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/submit"
)

func submitCommands() []*cobra.Command {
	var c submit.Command
	cmd := &cobra.Command{
		Use:   "submit [flags] COMMAND|SCRIPT [ARG...]",
		Short: "Queue a command or a job script",
		Long: `Queue a command or a script, and print the job's ID at once. The job starts when the cluster has
room for it, with the current directory and environment, and runs again if its node is lost.
Submit from a directory in /unum: a job from a local directory can run only on this node.
Put flags before the command. Follow the job with unum queue, why, wait and kill.

Arrays: --array 1-100 runs the command 100 times, with the index in $UNUM_TASK. Use a script or
sh -c '...' with single quotes, so that the job expands the variable and your shell does not.

Output: without --out, read it with unum logs ID. In --out and --err, %j is the job's ID, %A the
array's ID, %a the index, %x the job's name, %u the user and %N the node. A missing directory
is created.

Scripts: a text file is copied at submission, so later edits do not change the job. To run a file
in place, name its interpreter, as in python3 fit.py. A copy's #SBATCH and #PBS lines work, and
flags override them. A script that uses Slurm's variables, such as $SLURM_ARRAY_TASK_ID, gets
them. With #SBATCH lines the output goes to slurm-%j.out or slurm-%A_%a.out, and with #PBS lines
to NAME.oID and NAME.eID. Unum names each line that has no effect, and refuses a script with a
line that it does not understand.

Limits: a job that exceeds --mem or --time is ended, and counts as failed.

Times: WHEN is a local time such as 18:00, "tomorrow 9:00", "2030-01-20 18:00" or +2h. A date
alone means its beginning.

Exit code: 0 if the job was submitted, and 125 if not. With --wait, the job's code.`,
		Example: `  unum submit --cpus 4 --mem 8G --time 2h ./simulate input.dat
  cd /unum && id=$(unum submit --array 1-100 --out 'logs/%a.log' sh -c 'echo task $UNUM_TASK')
  unum queue; unum wait $id; cat logs/7.log
  unum submit --after $id ./collect.sh       # when all 100 tasks have succeeded
  unum submit --dry-run job.slurm            # show how the #SBATCH lines are read
  unum submit --nodes 2 --cpus 8 mpirun ./solver`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("image") {
				return nil
			}
			return cobra.MinimumNArgs(1)(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Exit(c.Run(cmd.Context(), args, os.Stdout, os.Stderr))
		},
	}
	c.AddFlags(cmd.Flags())
	return []*cobra.Command{cmd}
}
