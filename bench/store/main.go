// Store writes what nobody has stored before, as fast as the tree takes it, times small
// operations, and draws what cleaning costs; bench/store/run asks it to.
package main

import (
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"time"
)

const usage = `usage: store write DIR FILES MIB   FILES files of MIB each, synced; prints MB/s
       store fill DIR MIB            files of MIB until there is no room; prints how many GiB they are
       store check DIR               reads what fill wrote; fails if a byte is wrong
       store small DIR               makes, syncs and reads small files until its input ends; prints the median in ms
       store await METRIC VALUE      waits until this node's metric has reached the value
       store sink PORT               takes one TCP connection; prints the MB/s that came
       store pour ADDR SECONDS       sends to a sink for so long
       store plot                    makes an SVG of what BenchmarkClean of internal/store/segment prints`

func main() {
	if len(os.Args) == 2 && os.Args[1] == "plot" {
		fail(plot(os.Stdout, os.Stdin))
		return
	}
	if len(os.Args) < 3 {
		fail(fmt.Errorf("%s", usage))
	}
	dir, arg := os.Args[2], func(i int) int {
		if i >= len(os.Args) {
			fail(fmt.Errorf("%s", usage))
		}
		n, err := strconv.Atoi(os.Args[i])
		fail(err)
		return n
	}
	switch os.Args[1] {
	case "write":
		files, mib := arg(3), arg(4)
		began := time.Now()
		for i := range files {
			fail(write(filepath.Join(dir, strconv.Itoa(i)), mib, rand.Uint64()))
		}
		fmt.Printf("%.0f\n", float64(files*mib)*1.048576/time.Since(began).Seconds())
	case "fill":
		n, mib := 0, arg(3)
		for ; ; n++ {
			path := filepath.Join(dir, strconv.Itoa(n))
			if err := write(path, mib, uint64(n)); err != nil {
				fmt.Fprintln(os.Stderr, err)
				fail(os.Remove(path))
				break
			}
		}
		fmt.Printf("%.2f\n", float64(n*mib)/1024)
	case "check":
		fail(check(dir))
	case "small":
		fail(small(dir))
	case "await":
		fail(await(os.Args[2], float64(arg(3))))
	case "sink":
		fail(sink(arg(2)))
	case "pour":
		fail(pour(os.Args[2], time.Duration(arg(3))*time.Second))
	default:
		fail(fmt.Errorf("%s", usage))
	}
}

func fail(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// content writes the bytes that follow from seed.
func content(w io.Writer, mib int, seed uint64) error {
	r, buf := rand.NewPCG(seed, 1), make([]byte, 1<<20)
	for range mib {
		for i := 0; i < len(buf); i += 8 {
			binary.LittleEndian.PutUint64(buf[i:], r.Uint64())
		}
		if _, err := w.Write(buf); err != nil {
			return err
		}
	}
	return nil
}

func write(path string, mib int, seed uint64) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := content(f, mib, seed); err != nil {
		return err
	}
	return f.Sync()
}

// same fails at the first byte that is not as it was written.
type same struct{ f *os.File }

func (s same) Write(want []byte) (int, error) {
	got := make([]byte, len(want))
	if _, err := io.ReadFull(s.f, got); err != nil {
		return 0, err
	}
	if !slices.Equal(got, want) {
		return 0, fmt.Errorf("%s is not as it was written", s.f.Name())
	}
	return len(want), nil
}

func check(dir string) error {
	list, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range list {
		seed, err := strconv.ParseUint(e.Name(), 10, 64)
		if err != nil {
			return err
		}
		f, err := os.Open(filepath.Join(dir, e.Name()))
		if err != nil {
			return err
		}
		st, err := f.Stat()
		if err == nil {
			err = content(same{f}, int(st.Size()>>20), seed)
		}
		if f.Close(); err != nil {
			return err
		}
	}
	return nil
}

func small(dir string) error {
	var over atomic.Bool
	go func() {
		io.Copy(io.Discard, os.Stdin)
		over.Store(true)
	}()
	var took []time.Duration
	data := make([]byte, 4096)
	for len(took) == 0 || !over.Load() {
		at := time.Now()
		path := filepath.Join(dir, fmt.Sprint("small", len(took)%100))
		f, err := os.Create(path)
		if err != nil {
			return err
		}
		binary.LittleEndian.PutUint64(data, rand.Uint64())
		if _, err = f.Write(data); err == nil {
			err = f.Sync()
		}
		if f.Close(); err != nil {
			return err
		}
		if _, err := os.ReadFile(path); err != nil {
			return err
		}
		took = append(took, time.Since(at))
	}
	slices.Sort(took)
	fmt.Printf("%.2f\n", took[len(took)/2].Seconds()*1e3)
	return nil
}
