// Command services is the web server and the load generators of bench/services/run. They speak as little HTTP as
// they can, so that the proxy is what is measured.
//
//	services serve                      listens on $PORT; GET /N returns N bytes
//	services rate ADDR MODE N STOPFILE  sends N requests a second until the file exists
//	services flood ADDR MODE SIZE TIME  sends as many as it can, and prints how many were answered
//
// MODE is "keep" for keep-alive connections, or "new" for one connection per request. No request is retried.
package main

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

func main() {
	switch a := os.Args[1:]; {
	case len(a) == 1 && a[0] == "serve":
		serve()
	case len(a) == 5 && a[0] == "rate":
		rate(newClient(a[1], a[2], 100), time.Second/time.Duration(must(strconv.Atoi(a[3]))), a[4])
	case len(a) == 5 && a[0] == "flood":
		flood(newClient(a[1], a[2], must(strconv.Atoi(a[3]))), must(time.ParseDuration(a[4])))
	default:
		log.Fatal("use bench/services/run")
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

const maxBody = 1 << 20

// serve dies at once on SIGTERM, like a server that has no graceful shutdown.
func serve() {
	l := must(net.Listen("tcp", ":"+os.Getenv("PORT")))
	body := make([]byte, maxBody)
	for {
		c := must(l.Accept())
		go func() {
			defer c.Close()
			for r, size := bufio.NewReader(c), 0; ; {
				line, err := r.ReadSlice('\n')
				if err != nil {
					return
				}
				if rest, ok := bytes.CutPrefix(line, []byte("GET /")); ok {
					digits, _, _ := bytes.Cut(rest, []byte(" "))
					n, _ := strconv.ParseUint(string(digits), 10, 32)
					size = int(min(n, maxBody))
				} else if string(line) == "\r\n" {
					(&net.Buffers{fmt.Appendf(nil, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", size), body[:size]}).WriteTo(c)
				}
			}
		}()
	}
}

// patience is how long a request may take before it has failed.
const patience = 15 * time.Second

type client struct {
	addr    string
	size    int
	request []byte

	watchful bool // like real clients, it discards idle connections that the server has closed
	keep     bool
	mu       sync.Mutex
	idle     []*conn
}

type conn struct {
	net.Conn
	r *bufio.Reader
}

// closed reports whether an end of file has arrived.
func (c *conn) closed() (eof bool) {
	must(c.Conn.(*net.TCPConn).SyscallConn()).Control(func(fd uintptr) {
		n, _, err := syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK)
		eof = n == 0 && err == nil
	})
	return eof
}

func newClient(addr, mode string, size int) *client {
	return &client{addr: addr, size: size, keep: mode == "keep",
		request: fmt.Appendf(nil, "GET /%d HTTP/1.1\r\nHost: bench\r\nUser-Agent: bench\r\nAccept: */*\r\n\r\n", size)}
}

// connection returns the idle connection that was used last, or a new one.
func (cl *client) connection() (*conn, error) {
	cl.mu.Lock()
	for n := len(cl.idle) - 1; n >= 0; n-- {
		c := cl.idle[n]
		if cl.idle = cl.idle[:n]; !cl.watchful || !c.closed() {
			cl.mu.Unlock()
			return c, nil
		}
		c.Close()
	}
	cl.mu.Unlock()
	c, err := (&net.Dialer{Timeout: patience, KeepAlive: -1}).Dial("tcp", cl.addr)
	return &conn{c, bufio.NewReaderSize(c, min(cl.size+512, 256<<10))}, err
}

func (cl *client) get() error {
	c, err := cl.connection()
	if err != nil {
		return err
	}
	reusable, err := cl.exchange(c)
	if err != nil || !reusable || !cl.keep {
		c.Close()
		return err
	}
	cl.mu.Lock()
	defer cl.mu.Unlock()
	cl.idle = append(cl.idle, c)
	return nil
}

func (cl *client) exchange(c *conn) (reusable bool, err error) {
	c.SetDeadline(time.Now().Add(patience))
	if _, err := c.Write(cl.request); err != nil {
		return false, err
	}
	line, err := c.r.ReadSlice('\n')
	if err == nil && string(line) != "HTTP/1.1 200 OK\r\n" {
		err = errors.New("wrong response")
	}
	for reusable = true; err == nil && string(line) != "\r\n"; line, err = c.r.ReadSlice('\n') {
		reusable = reusable && string(line) != "Connection: close\r\n"
	}
	if err == nil {
		_, err = c.r.Discard(cl.size)
	}
	return reusable, err
}

// rate starts a request at each interval, whether or not the earlier ones were answered, and catches up if it is late
// itself. It prints the requests, the failures, the longest time without an answer and the slowest answer.
func rate(cl *client, interval time.Duration, stopFile string) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	var sent, failed int
	var gap, slowest time.Duration
	cl.watchful = true
	last := time.Now()
	for due := last; ; due = due.Add(interval) {
		time.Sleep(time.Until(due))
		if _, err := os.Stat(stopFile); err == nil {
			break
		}
		sent++
		wg.Go(func() {
			err := cl.get()
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				gap, slowest, last = max(gap, time.Since(last)), max(slowest, time.Since(due)), time.Now()
			} else if failed++; failed <= 5 {
				log.Print("request of ", due.Format("15:04:05.00"), ": ", err)
			}
		})
	}
	stopped := time.Now()
	wg.Wait()
	fmt.Printf("%8d %7d %9.2f %10.2f\n", sent, failed, max(gap, stopped.Sub(last)).Seconds(), slowest.Seconds())
}

func flood(cl *client, d time.Duration) {
	workers := 64
	if cl.size == maxBody {
		workers = 4
	}
	var open []*conn
	for cl.keep && len(open) < workers { // a proxy's TLS handshakes must not count against its keep-alive rate
		c := must(cl.connection())
		must(cl.exchange(c))
		open = append(open, c)
	}
	cl.idle = open
	var answered atomic.Int64
	var wg sync.WaitGroup
	end := time.Now().Add(d)
	for range workers {
		wg.Go(func() {
			for time.Now().Before(end) {
				answered.Add(must(int64(1), cl.get()))
			}
		})
	}
	wg.Wait()
	fmt.Println(answered.Load())
}
