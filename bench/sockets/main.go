// Command sockets is the echo server and the client of bench/sockets/run.
package main

import (
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"slices"
	"time"
)

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

func serve(l net.Listener) {
	for {
		c := must(l.Accept())
		go func() {
			defer c.Close()
			io.Copy(struct{ io.Writer }{c}, struct{ io.Reader }{c}) // without splice, which only TCP would get
		}()
	}
}

func roundTrip(c net.Conn, message []byte) {
	must(c.Write(message))
	must(io.ReadFull(c, message))
}

// timed appends the durations of n calls of f.
func timed(to []time.Duration, n int, f func()) []time.Duration {
	for range n {
		began := time.Now()
		f()
		to = append(to, time.Since(began))
	}
	return to
}

func report(what string, times [2][]time.Duration) {
	var median [2]float64
	for i, t := range times {
		slices.Sort(t)
		median[i] = float64(t[len(t)/2]) / float64(time.Microsecond)
	}
	fmt.Printf("%-28s %10.1f %10.1f %8.2f\n", what, median[0], median[1], median[1]/median[0])
}

func main() {
	server, rounds := flag.Bool("serve", false, "be the server"), flag.Int("rounds", 15, "turns of each transport")
	tcp, unix := flag.String("tcp", "", "the server's address"), flag.String("unix", "", "the server's socket file")
	flag.Parse()
	if *server {
		go serve(must(net.Listen("tcp", *tcp)))
		serve(must(net.Listen("unix", *unix)))
	}
	message := make([]byte, 64)
	var trips, connects [2][]time.Duration
	for range *rounds {
		for i, to := range [][2]string{{"tcp", *tcp}, {"unix", *unix}} {
			connects[i] = timed(connects[i], 20, func() {
				c := must(net.Dial(to[0], to[1]))
				roundTrip(c, message)
				c.Close()
			})
			c := must(net.Dial(to[0], to[1]))
			trips[i] = timed(trips[i], 2000, func() { roundTrip(c, message) })
			c.Close()
		}
	}
	fmt.Printf("%-28s %10s %10s %8s\n", "median, microseconds", "TCP", "/unum", "ratio")
	report("round trip of 64 bytes", trips)
	report("connect and one round trip", connects)
}
