package harness

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/slowdown"
	"github.com/unum-os/unum/internal/lab"
)

// runScript runs a shell script in a node, and returns what Unum would return for unum lab exec. It calls the node's
// init directly, because tests run thousands of scripts, and starting unum for each costs more than most of them do.
func (c *Cluster) runScript(limit time.Duration, node, script string) (out, errOut string, code int) {
	if c.Bin != BuiltBinary(c.T) { // the lab of another release may have another protocol
		return c.Unum(limit, "lab", "exec", "--name", c.Name, node, "--", "sh", "-c", script)
	}
	ctx, cancel := context.WithTimeout(context.Background(), slowdown.Timeout(limit))
	defer cancel()
	var stdout, stderr Output
	ended := make(chan int, 1)
	go func() {
		code, err := c.execShell(ctx, node, script, &stdout, &stderr)
		if err != nil {
			code = 125
			fmt.Fprintln(&stderr, "unum:", err)
		}
		ended <- code
	}()
	select {
	case code = <-ended:
	case <-ctx.Done(): // a script that waits for a hung mount may outlast its SIGKILL
	}
	if ctx.Err() != nil {
		return stdout.String(), stderr.String() + " (over time)", -1
	}
	return stdout.String(), stderr.String(), code
}

// execShell returns when the script has ended, and its background processes have closed its outputs too.
func (c *Cluster) execShell(ctx context.Context, node, script string, stdout, stderr io.Writer) (code int, err error) {
	program := c.BinOn(node)
	l, err := lab.Open(c.Name, lab.Hooks{Program: program})
	if err != nil {
		return 0, err
	}
	dir, err := os.Getwd()
	if err != nil {
		return 0, err
	}
	var copying sync.WaitGroup
	defer copying.Wait()
	var pipes []*os.File
	for _, to := range []io.Writer{stdout, stderr} {
		r, w, err := os.Pipe()
		if err != nil {
			return 0, err
		}
		defer w.Close()
		pipes = append(pipes, w)
		copying.Go(func() {
			defer r.Close()
			io.Copy(to, r)
		})
	}
	return l.Exec(ctx, node, lab.ExecOptions{Argv: []string{"sh", "-c", script}, Env: scriptEnv(program), Dir: dir, Stdout: pipes[0], Stderr: pipes[1]})
}

// scriptEnv returns the environment that unum lab exec gives to a command, in which the program is found by its name.
func scriptEnv(program string) []string {
	var cmd exec.Cmd
	cmd.Env = append(os.Environ(), "UNUM_EXE="+program)
	if _, err := exec.LookPath(filepath.Base(program)); err != nil {
		cmd.Env = append(cmd.Env, "PATH="+os.Getenv("PATH")+":"+filepath.Dir(program))
	}
	return cmd.Environ() // drops the earlier values of both variables
}
