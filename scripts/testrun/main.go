// Testrun selects tests by tier, feature and package, compiles them, runs as many at once as the processors allow, and
// prints the events of go test -json. It records the full tier's results, and resumes from them.
// It runs in the root of the source tree; scripts/test and scripts/torture call it. See docs/internals/testing.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

func main() {
	r := &runner{out: os.Stdout}
	flag.Func("tier", "quick, full or torture", func(name string) (err error) {
		r.sel.tier, err = testenv.ParseTier(name)
		return err
	})
	flag.StringVar(&r.sel.features, "feature", "", "only these features, separated by commas")
	flag.StringVar(&r.sel.packages, "package", "", "only these directories, separated by commas; DIR/... includes those below")
	flag.StringVar(&r.sel.stages, "stage", "", "only these stages, separated by commas")
	flag.StringVar(&r.sel.only, "only", "", "only the tests that match this regular expression, whatever the record says; nothing is recorded")
	flag.StringVar(&r.sel.kernels, "kernel", "", "run the kernel tests instead, in guests of scripts/in-kernel with these kernels, separated by commas")
	flag.Float64Var(&r.budget, "cpus", 0, "how many processors the tests may keep busy; 0 leaves some of the machine's spare")
	flag.StringVar(&r.summary, "summary", "", "a file for the summary, in place of the standard output")
	list := flag.Bool("list", false, "print each package with its selected tests, and run nothing")
	update := flag.Bool("update-costs", false, "update "+costsFile+" from the records, and run nothing")
	flag.Parse()

	var err error
	if r.root, err = os.Getwd(); err == nil {
		r.tests, err = scan(r.root)
	}
	switch {
	case err != nil:
	case *list:
		err = printSelection(r.tests, r.sel)
	case *update:
		err = updateCosts(r.root, r.tests)
	default:
		closeInheritedFiles()
		err = r.run(interruptible())
	}
	if err != nil {
		if !errors.Is(err, errFailed) {
			fmt.Fprintln(os.Stderr, "testrun:", err)
		}
		os.Exit(1)
	}
}

// interruptible returns a context that ends with the first signal to stop. A second signal ends the process.
func interruptible() context.Context {
	stopping := []os.Signal{syscall.SIGTERM}
	unread := make(chan os.Signal, 1)
	signal.Notify(unread, syscall.SIGPIPE) // the labs must be removed even if the reader of the events has gone
	for _, sig := range []os.Signal{syscall.SIGINT, syscall.SIGHUP} {
		if signal.Ignored(sig) {
			// After nohup or a script's &, tests would wait forever for the programs that they
			// interrupt. A caught signal has its default action in children.
			signal.Notify(unread, sig)
		} else {
			stopping = append(stopping, sig)
		}
	}
	ctx, stop := signal.NotifyContext(context.Background(), stopping...)
	// A terminal's Ctrl-C arrives twice, because gotestsum passes it on.
	context.AfterFunc(ctx, func() { time.AfterFunc(time.Second, stop) })
	return ctx
}

// closeInheritedFiles keeps the caller's open files from the tests. A stray file keeps a process from migrating.
func closeInheritedFiles() {
	open, _ := os.ReadDir("/proc/self/fd")
	for _, entry := range open {
		if fd, _ := strconv.Atoi(entry.Name()); fd > 2 {
			syscall.CloseOnExec(fd)
		}
	}
}

func printSelection(tests []test, sel selection) error {
	suites, err := plan(tests, sel)
	if err != nil {
		return err
	}
	var dirs []string
	names := map[string][]string{}
	for _, u := range suites {
		if names[u.dir] == nil {
			dirs = append(dirs, u.dir)
		}
		names[u.dir] = append(names[u.dir], u.names...)
	}
	for _, dir := range dirs {
		fmt.Println("./"+dir, strings.Join(slices.Compact(slices.Sorted(slices.Values(names[dir]))), " "))
	}
	return nil
}
