// Command move is the part of bench/move/run that runs on nodes.
//
//	move heart MIB RATE   has so much memory and changes RATE MiB of it a second; at SIGUSR1 it prints
//	                      for how many ms it has stood still at most since the last, at SIGTERM it checks its memory
//	move send MIB         gives so much memory to the first who connects, by TLS
//	move take ADDR MIB    takes it into fresh memory, and prints how many ms that took
package main

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"math/big"
	mrand "math/rand/v2"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"
)

const (
	port = ":7499"
	page = 4096
)

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

func fresh(mib string) []byte {
	return must(syscall.Mmap(-1, 0, must(strconv.Atoi(mib))<<20, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_PRIVATE|syscall.MAP_ANON))
}

// filled returns memory of which each page has its number, and noise.
func filled(mib string) []byte {
	mem := fresh(mib)
	mrand.NewChaCha8([32]byte{}).Read(mem)
	for at := 0; at < len(mem); at += page {
		binary.LittleEndian.PutUint64(mem[at:], uint64(at))
	}
	return mem
}

func main() {
	switch a := os.Args[1:]; {
	case len(a) == 3 && a[0] == "heart":
		heart(filled(a[1]), must(strconv.Atoi(a[2])))
	case len(a) == 2 && a[0] == "send":
		send(filled(a[1]))
	case len(a) == 3 && a[0] == "take":
		take(a[1], fresh(a[2]))
	default:
		log.Fatal("this is started by bench/move/run")
	}
}

func heart(mem []byte, rate int) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR1, syscall.SIGTERM)
	fmt.Println("ready")
	// By the time of day: a move hides itself from the other clocks.
	last, longest := time.Now().UnixNano(), int64(0)
	beat := func() {
		now := time.Now().UnixNano()
		last, longest = now, max(longest, now-last)
	}
	for tick := time.NewTicker(time.Millisecond); ; beat() {
		select {
		case <-tick.C:
			for range rate << 20 / page / 1000 {
				mem[mrand.IntN(len(mem)/page)*page+8]++
				beat()
			}
		case s := <-signals:
			if s == syscall.SIGUSR1 {
				beat()
				fmt.Println(longest / 1e6)
				longest = 0
				continue
			}
			for at := 0; at < len(mem); at += page {
				if binary.LittleEndian.Uint64(mem[at:]) != uint64(at) {
					log.Fatalf("the page at %d is wrong", at)
				}
			}
			return
		}
	}
}

func send(mem []byte) {
	public, key, _ := ed25519.GenerateKey(rand.Reader)
	self := &x509.Certificate{SerialNumber: big.NewInt(1)}
	cert := tls.Certificate{Certificate: [][]byte{must(x509.CreateCertificate(rand.Reader, self, self, public, key))}, PrivateKey: key}
	l := must(tls.Listen("tcp", port, &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS13}))
	fmt.Println("ready")
	c := must(l.Accept())
	must(c.Write(mem))
	c.Close()
}

func take(host string, mem []byte) {
	c := must(tls.Dial("tcp", host+port, &tls.Config{InsecureSkipVerify: true})) // it is noise, from a node of the same lab
	began := time.Now()
	must(io.ReadFull(c, mem))
	fmt.Println(time.Since(began).Milliseconds())
}
