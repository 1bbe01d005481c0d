package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// patience is how long anything here is waited for: a bench that goes wrong is to end.
const patience = 3 * time.Minute

// await returns when a metric of this node has reached a value.
func await(name string, want float64) error {
	for began := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		is, err := metric(name)
		if err != nil || is >= want {
			return err
		}
		if time.Since(began) > patience {
			return fmt.Errorf("%s is %.0f after %v, not %.0f", name, is, patience, want)
		}
	}
}

func metric(name string) (float64, error) {
	r, err := (&http.Client{Timeout: patience}).Get("http://127.0.0.1:7401/metrics")
	if err != nil {
		return 0, err
	}
	defer r.Body.Close()
	for s := bufio.NewScanner(r.Body); s.Scan(); {
		if v, ok := strings.CutPrefix(s.Text(), name+" "); ok {
			return strconv.ParseFloat(v, 64)
		}
	}
	return 0, fmt.Errorf("there is no metric %s", name)
}

// sink and pour find what a lab's wire carries: its relays may be slower than the rate that was asked for.
func sink(port int) error {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{Port: port})
	if err != nil {
		return err
	}
	defer l.Close()
	l.SetDeadline(time.Now().Add(patience))
	c, err := l.Accept()
	if err != nil {
		return err
	}
	defer c.Close()
	began := time.Now()
	c.SetDeadline(began.Add(patience))
	n, err := io.Copy(io.Discard, c)
	fmt.Printf("%.0f\n", float64(n)/1e6/time.Since(began).Seconds())
	return err
}

func pour(addr string, long time.Duration) error {
	c, err := net.Dial("tcp", addr)
	for began := time.Now(); err != nil; c, err = net.Dial("tcp", addr) { // the sink starts at the same time
		if time.Since(began) > patience {
			return err
		}
		time.Sleep(100 * time.Millisecond)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(patience))
	buf := make([]byte, 1<<20)
	for began := time.Now(); err == nil && time.Since(began) < long; {
		_, err = c.Write(buf)
	}
	return err
}
