// Command small is what bench/small/run does on the nodes of its lab:
//
//	small make DIR FILES BYTES    files of so many random bytes
//	small trickle DIR FILES BYTES the same, synced so often that their content travels in the log
//	small read DIR FILES          reads so many of them
//	small sync DIR SECONDS        writes 4 KiB files and syncs each, as often as it can
//	small metric NAME             what this node's metrics say
//
// Make, trickle and read print seconds, sync how many files a second.
package main

import (
	"bufio"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "small:", err)
		os.Exit(1)
	}
}

// path spreads files over directories of 500.
func path(dir string, i int) string {
	return filepath.Join(dir, fmt.Sprint("d", i/500), fmt.Sprint("f", i%500))
}

func run(args []string) error {
	if len(args) == 2 && args[0] == "metric" {
		return metric(args[1])
	}
	if len(args) < 3 {
		return errors.New("bench/small/run calls this")
	}
	n, err := strconv.Atoi(args[2])
	if err != nil {
		return err
	}
	began := time.Now()
	switch dir := args[1]; {
	case (args[0] == "make" || args[0] == "trickle") && len(args) == 4:
		size, err := strconv.Atoi(args[3])
		if err != nil {
			return err
		}
		data, random := make([]byte, size), rand.NewChaCha8([32]byte{1})
		for i := range n {
			if i%500 == 0 {
				if err := os.MkdirAll(filepath.Dir(path(dir, i)), 0o755); err != nil {
					return err
				}
			}
			random.Read(data)
			if err := os.WriteFile(path(dir, i), data, 0o644); err != nil {
				return err
			}
			if args[0] == "trickle" && i%max(64<<10/size, 1) == 0 {
				if err := writeSynced(filepath.Join(dir, "synced")); err != nil { // and with it all that is pending
					return err
				}
			}
		}
	case args[0] == "read":
		for i := range n {
			if _, err := os.ReadFile(path(dir, i)); err != nil {
				return err
			}
		}
	case args[0] == "sync":
		done := 0
		for ; time.Since(began) < time.Duration(n)*time.Second; done++ {
			if err := writeSynced(filepath.Join(dir, "synced"+strconv.Itoa(done%100))); err != nil {
				return err
			}
		}
		fmt.Printf("%.0f\n", float64(done)/time.Since(began).Seconds())
		return nil
	default:
		return errors.New("bench/small/run calls this")
	}
	fmt.Printf("%.2f\n", time.Since(began).Seconds())
	return nil
}

func writeSynced(name string) error {
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	if _, err := f.Write(make([]byte, 4096)); err != nil {
		f.Close()
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func metric(name string) error {
	r, err := http.Get("http://127.0.0.1:7401/metrics")
	if err != nil {
		return err
	}
	defer r.Body.Close()
	for s := bufio.NewScanner(r.Body); s.Scan(); {
		if v, ok := strings.CutPrefix(s.Text(), name+" "); ok {
			f, err := strconv.ParseFloat(v, 64)
			fmt.Printf("%.0f\n", f)
			return err
		}
	}
	return fmt.Errorf("there is no metric %s", name)
}
