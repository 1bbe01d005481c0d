package console

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/coder/websocket"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

// A page can set only one header of a WebSocket, the list of subprotocols. It offers socketProtocol, and tokenPrefix
// followed by its session's token. A URL would carry the token into the logs of proxies.
const socketProtocol, tokenPrefix = "unum-console", "token."

const (
	// maxWebSockets bounds the terminals and screens of all users. Another one is refused.
	maxWebSockets = 256
	// maxUserWebSockets likewise bounds those of one user.
	maxUserWebSockets = 16
	// maxSocketMessage bounds a message from a page, in bytes.
	maxSocketMessage = 32 << 10
	// maxSocketBacklog bounds the messages from a page that wait for the container or guest. Further ones stay unread.
	maxSocketBacklog = 64
	// pingEvery is the pause between two pings. Proxies commonly close a connection after a silent minute.
	pingEvery = 20 * time.Second
	// socketLimit is how long a page may take to answer a ping, or to accept a message.
	socketLimit = time.Minute
)

// webSocket connects a page with a terminal or a screen. Binary messages carry the data, and text messages JSON.
// The server's first message is {"open":true} unless it refuses, and its last is an outcome or a failure.
type webSocket struct {
	conn   *websocket.Conn
	ctx    context.Context // ends when the page has gone, or the session has ended
	cancel context.CancelFunc
	tasks  sync.WaitGroup // they end with ctx
}

// A socketHandler serves a WebSocket until its stream ends, and returns a sentence about that end.
type socketHandler func(*request, *webSocket) (string, error)

// onWebSocket returns the handler of a route whose requests become WebSockets.
func (s *Server) onWebSocket(serve socketHandler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Origin") != originOf(r) { // ownOrigin accepts a request without one
			writeError(w, http.StatusForbidden, errs.E(errs.Permission, "", "", "only the console's own pages may open a terminal or a screen"))
			return
		}
		s.serveSession(w, r, s.find(offeredToken(r)), untilDone, func(r *request) (any, error) {
			r.upgrade(serve)
			return nil, nil
		})
	}
}

func offeredToken(r *http.Request) string {
	for protocol := range strings.SplitSeq(r.Header.Get("Sec-WebSocket-Protocol"), ",") {
		if token, ok := strings.CutPrefix(strings.TrimSpace(protocol), tokenPrefix); ok {
			return token
		}
	}
	return ""
}

// upgrade serves a request as a WebSocket. A refusal travels as a message, because a page cannot read the response to
// a failed handshake.
func (r *request) upgrade(serve socketHandler) {
	conn, err := websocket.Accept(r.out.ResponseWriter, r.http, &websocket.AcceptOptions{Subprotocols: []string{socketProtocol}})
	if err != nil {
		return // Accept has responded
	}
	conn.SetReadLimit(maxSocketMessage)
	ws := &webSocket{conn: conn}
	ws.ctx, ws.cancel = context.WithCancel(r.ctx)
	defer ws.tasks.Wait()
	defer ws.cancel()
	defer conn.CloseNow()

	var end string
	if err = r.server.addWebSocket(r.cred.UID); err == nil {
		defer r.server.removeWebSocket(r.cred.UID)
		ws.tasks.Go(ws.ping)
		end, err = serve(r, ws)
	}
	var last any = outcome{Text: end}
	if err != nil {
		last = failureOf(err)
	}
	if ws.writeJSON(last) == nil {
		conn.Close(websocket.StatusNormalClosure, "")
	}
}

func (s *Server) addWebSocket(uid uint32) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	total := 0
	for _, n := range s.webSockets {
		total += n
	}
	switch {
	case s.webSockets[uid] >= maxUserWebSockets:
		return errs.E(errs.Busy, "", "", "you already have %d terminals and screens open", maxUserWebSockets).WithRemedy("close one of them")
	case total >= maxWebSockets:
		return errs.E(errs.Busy, "", "", "this console already has %d terminals and screens open", maxWebSockets).WithRemedy("use the console of another node")
	}
	s.webSockets[uid]++
	return nil
}

func (s *Server) removeWebSocket(uid uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.webSockets[uid]--; s.webSockets[uid] == 0 {
		delete(s.webSockets, uid)
	}
}

// ping ends the WebSocket when the page stops answering. Behind an SSH tunnel, TCP would not notice that.
func (ws *webSocket) ping() {
	defer ws.cancel()
	for err := error(nil); err == nil && clock.Sleep(ws.ctx, pingEvery); {
		ctx, cancel := context.WithTimeout(ws.ctx, socketLimit)
		err = ws.conn.Ping(ctx)
		cancel()
	}
}

func (ws *webSocket) write(kind websocket.MessageType, data []byte) error {
	ctx, cancel := context.WithTimeout(ws.ctx, socketLimit)
	defer cancel()
	return ws.conn.Write(ctx, kind, data)
}

func (ws *webSocket) writeJSON(v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return ws.write(websocket.MessageText, text)
}

// announceOpen tells the page that it may begin to send.
func (ws *webSocket) announceOpen() error { return ws.writeJSON(map[string]bool{"open": true}) }

// forwardInput starts to pass the page's messages to a stream of the control API. convert may return nil to send
// nothing, and its error ends the WebSocket. Reading continues while send waits, so that a closed page is noticed.
func forwardInput[T any](ws *webSocket, send func(*T) error, convert func(websocket.MessageType, []byte) (*T, error)) {
	backlog := make(chan *T, maxSocketBacklog)
	ws.tasks.Go(func() {
		for m := range backlog {
			_ = send(m) // the stream's Recv has the reason for a failure
		}
	})
	ws.tasks.Go(func() {
		defer close(backlog)
		defer ws.cancel()
		for {
			kind, data, err := ws.conn.Read(ws.ctx)
			if err != nil {
				return
			}
			m, err := convert(kind, data)
			if err != nil {
				return
			} else if m != nil {
				backlog <- m // send returns when ctx ends
			}
		}
	})
}
