package main

import (
	"bufio"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"
)

// natsConn speaks as much of NATS's text protocol as requests need, which keeps its client out of go.mod.
type natsConn struct {
	conn  net.Conn
	in    *bufio.Reader
	out   *bufio.Writer
	inbox string
}

// natsReply has the fields of JetStream's replies that matter here.
type natsReply struct {
	Error   *struct{ Description string }
	Seq     uint64
	Cluster struct{ Replicas []struct{ Current bool } } // other than the leader
}

func dialNATS(addr string, limit time.Duration) (*natsConn, error) {
	conn, err := net.DialTimeout("tcp", addr, limit)
	if err != nil {
		return nil, err
	}
	c := &natsConn{conn, bufio.NewReader(conn), bufio.NewWriterSize(conn, 64<<10), "inbox." + rand.Text()}
	fmt.Fprintf(c.out, "CONNECT {\"verbose\":false}\r\nSUB %s 1\r\n", c.inbox)
	return c, conn.SetDeadline(time.Now().Add(limit))
}

// request sends all bodies in one write, and waits for a reply to each.
func (c *natsConn) request(subject string, bodies ...[]byte) (replies []natsReply, err error) {
	for _, b := range bodies {
		fmt.Fprintf(c.out, "PUB %s %s %d\r\n%s\r\n", subject, c.inbox, len(b), b)
	}
	for len(replies) < len(bodies) {
		if err := c.out.Flush(); err != nil {
			return nil, err
		}
		line, err := c.in.ReadString('\n')
		if err != nil {
			return nil, err
		}
		switch verb, _, _ := strings.Cut(strings.TrimSpace(line), " "); verb {
		case "PING":
			c.out.WriteString("PONG\r\n")
		case "-ERR":
			return nil, fmt.Errorf("%s: %s", subject, line)
		case "MSG":
			r, err := c.readReply(strings.Fields(line))
			if err != nil {
				return nil, fmt.Errorf("%s: %w", subject, err)
			}
			replies = append(replies, r)
		}
	}
	return replies, nil
}

func (c *natsConn) readReply(header []string) (r natsReply, err error) {
	size, err := strconv.ParseUint(header[len(header)-1], 10, 20)
	if err != nil {
		return r, err
	}
	body := make([]byte, size+2) // with CRLF
	if _, err = io.ReadFull(c.in, body); err == nil {
		err = json.Unmarshal(body, &r)
	}
	if err == nil && r.Error != nil {
		err = errors.New(r.Error.Description)
	}
	return r, err
}

func (c *natsConn) publish(messages [][]byte) (numbers []uint64, err error) {
	replies, err := c.request("bench", messages...)
	for _, r := range replies {
		numbers = append(numbers, r.Seq)
	}
	return numbers, err
}

// createStream repeats its requests, because servers that have no leader yet refuse or ignore them.
func createStream(addr string) error {
	try := func() error {
		c, err := dialNATS(addr, 3*time.Second)
		if err != nil {
			return err
		}
		defer c.conn.Close()
		config := `{"name":"bench","subjects":["bench"],"storage":"file","num_replicas":3}`
		if _, err := c.request("$JS.API.STREAM.CREATE.bench", []byte(config)); err != nil {
			return err
		}
		info, err := c.request("$JS.API.STREAM.INFO.bench", nil)
		if err != nil {
			return err
		}
		if r := info[0].Cluster.Replicas; len(r) != 2 || !r[0].Current || !r[1].Current {
			return fmt.Errorf("the stream's followers are %+v", r)
		}
		return nil
	}
	for end := time.Now().Add(slack); ; time.Sleep(200 * time.Millisecond) {
		if err := try(); err == nil || time.Now().After(end) {
			return err
		}
	}
}
