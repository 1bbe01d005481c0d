// Command peer is the server and the client of TestApplicationNetworks.
//
//	peer serve NAME        answers HTTP and UDP on port 5432, with NAME and the client's address
//	peer tcp|udp ADDRESS   prints that answer
package main

import (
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
