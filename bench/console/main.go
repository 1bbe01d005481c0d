// Command console is the part of the script run that fills the queue and drives the browser.
//
//	console submit COUNT             on a node
//	console measure PID DIR <LINK    with a process of the node, and a directory for the browser
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/test/harness/chromium"
)

const (
	loads      = 7  // of each page
	submitters = 32 // concurrent calls, as many as one connection allows
)

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: see bench/console/run")
	}
	n, err := strconv.Atoi(os.Args[2])
	if err == nil && os.Args[1] == "submit" {
		err = submit(n)
	} else if err == nil {
		err = measure(n, os.Args[len(os.Args)-1])
	}
	if err != nil {
		log.Fatal(err)
	}
}

// submit makes separate submissions, much faster than as many commands would.
func submit(count int) error {
	group, ctx := errgroup.WithContext(context.Background())
	c, err := api.Dial(ctx, socket.Path())
	if err != nil {
		return err
	}
	defer c.Close()
	group.SetLimit(submitters)
	for i := range count {
		group.Go(func() error {
			_, err := c.Queue.Submit(ctx, &api.SubmitRequest{Name: fmt.Sprint("job-", i), Argv: [][]byte{[]byte("/bin/sleep"), []byte("1h")}, Cwd: []byte("/")})
			return err
		})
	}
	return group.Wait()
}

func measure(pid int, dir string) error {
	var link string
	if _, err := fmt.Scan(&link); err != nil {
		return err
	}
	b, err := chromium.Start(pid, dir)
	if err != nil {
		return err
	}
	defer b.Close()
	if err := errors.Join(b.Open(link), b.Await(`document.querySelector("aside")`)); err != nil {
		return err
	}
	base, _, _ := strings.Cut(link, "#")
	for _, page := range []string{"/jobs", "/files/large"} {
		var times []float64
		for i := range loads {
			ms, err := firstScreen(b, base, i, page)
			if err != nil {
				return err
			}
			times = append(times, ms)
		}
		first := times[0]
		slices.Sort(times)
		fmt.Printf("%-13s first %4.0f ms, median %4.0f ms, worst %4.0f ms\n", page, first, times[loads/2], times[loads-1])
	}
	return nil
}

// firstScreen loads a page with all its assets, and returns the milliseconds until the frame after its rows appear.
func firstScreen(b *chromium.Browser, base string, run int, page string) (ms float64, err error) {
	query := fmt.Sprintf("?%d%s", run, page) // another query makes the browser load a new document
	if err := b.Open(base + query + "#" + page); err != nil {
		return 0, err
	}
	if err := b.Await(`location.search === ` + chromium.Quote(query) + ` && document.querySelector("tbody tr")`); err != nil {
		return 0, err
	}
	err = b.Eval(`new Promise(done => requestAnimationFrame(() => setTimeout(() => done(performance.now()))))`, &ms)
	return ms, err
}
