// Command peer is the server and the client of the tests of application networks.
//
//	peer serve NAME        answers HTTP and UDP on port 5432, with NAME and the client's address
//	peer tcp|udp ADDRESS   prints that answer
//	peer hold ADDRESS      keeps asking over one connection and over new ones, and prints its ID and the longest pause
package main

import (
	"bufio"
	"crypto/rand"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strings"
	"time"
)

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

func main() {
	if os.Args[1] == "serve" {
		serve(os.Args[2])
	} else if os.Args[1] == "hold" {
		hold(os.Args[2])
	}
	c := must(net.DialTimeout(os.Args[1], os.Args[2], time.Minute))
	c.SetDeadline(time.Now().Add(40 * time.Second))
	must(io.WriteString(c, "GET / HTTP/1.0\r\n\r\n"))
	buf := make([]byte, 512)
	text := string(buf[:must(c.Read(buf))])
	fmt.Println(text[strings.LastIndex(text, "\n")+1:])
}

func serve(name string) {
	answer := func(client string) []byte {
		host, _, _ := net.SplitHostPort(client)
		return []byte(name + " " + host)
	}
	udp := must(net.ListenPacket("udp", ":5432"))
	go func() {
		for buf := make([]byte, 1); ; {
			_, from, err := udp.ReadFrom(buf)
			udp.WriteTo(answer(must(from, err).String()), from)
		}
	}()
	log.Fatal(http.ListenAndServe(":5432", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { w.Write(answer(r.RemoteAddr)) })))
}

// hold exits at the first error. http.Client would reconnect.
func hold(address string) {
	ask := func(c net.Conn) {
		must(io.WriteString(c, "GET / HTTP/1.1\r\nHost: peer\r\n\r\n"))
		must(io.ReadAll(must(http.ReadResponse(bufio.NewReader(c), nil)).Body))
	}
	kept, id := must(net.Dial("tcp", address)), rand.Text()
	var longest time.Duration
	for round := 0; ; round++ {
		began := time.Now()
		ask(kept)
		c := must(net.Dial("tcp", address))
		ask(c)
		c.Close()
		if longest = max(longest, time.Since(began)); round%10 == 0 {
			fmt.Printf("alive %s %.2f\n", id, longest.Seconds())
		}
		time.Sleep(30 * time.Millisecond)
	}
}
