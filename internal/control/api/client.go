package api

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/socket"
)

// Client is a connection to the daemon. It may be used by many goroutines; errors
// are of package errs.
type Client struct {
	Services ServicesClient
	VMs      VMsClient

	Node   NodeClient
	Jobs   JobsClient
	Images ImagesClient
	Record RecordClient
	Power  PowerClient

	Reliability ReliabilityClient
	Users       UsersClient
	Lost        LostClient
	Queue       QueueClient
	Volumes     VolumesClient
	Shares      SharesClient
	Console     ConsoleClient
	Offline     OfflineClient

	Processes ProcessesClient
	Notices   NoticesClient
	Secrets   SecretsClient
	Schedules SchedulesClient
	Events    EventsClient
	Alerts    AlertsClient
	Sites     SitesClient
	Endorsed  DataPolicyClient
	Rekeying  RekeyingClient
	Mirrors   MirrorsClient
	SignOn    SignOnClient
	Backups   BackupsClient
	HTTPS     HTTPSClient
	Upgrades  UpgradesClient

	Transactions TransactionsClient
	Messages     MessagesClient

	cc   *grpc.ClientConn
	dial func(context.Context) (net.Conn, error)

	path string // of the socket, for refuseOldDaemon; empty unless the client is from Dial

	mu     sync.Mutex    // guards what follows
	ready  net.Conn      // connected already, for the first call
	dialed clock.Instant // when ready was connected
	heard  *heard        // the latest connection
	failed error         // why there is none
}

// Dial connects to the daemon behind path. Nobody listening is an error of class
// Unavailable that says what to type. The context bounds the connecting alone.
func Dial(ctx context.Context, path string) (*Client, error) {
	conn, err := socket.Connect(ctx, path)
	if err != nil {
		return nil, err
	}
	c, err := Over(func(ctx context.Context) (net.Conn, error) { return socket.Connect(ctx, path) })
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	c.ready, c.dialed = conn, clock.Now()
	c.path = path
	return c, nil
}

// Over returns a client that calls dial whenever it needs a connection.
func Over(dial func(context.Context) (net.Conn, error)) (_ *Client, err error) {
	c := &Client{dial: dial}
	c.cc, err = grpc.NewClient("passthrough:///unum",
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return c.connect(ctx) }),
		grpc.WithTransportCredentials(insecure.NewCredentials()), // the socket is the kernel's
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxResponse), grpc.MaxCallSendMsgSize(MaxRequest)),
		grpc.WithDisableRetry(), grpc.WithDisableServiceConfig(), grpc.WithIdleTimeout(0),
		grpc.WithUnaryInterceptor(c.unary), grpc.WithStreamInterceptor(c.stream))
	if err != nil {
		return nil, err
	}
	c.Node, c.Jobs, c.Record, c.Users, c.Lost = NewNodeClient(c.cc), NewJobsClient(c.cc), NewRecordClient(c.cc), NewUsersClient(c.cc), NewLostClient(c.cc)
	c.Secrets, c.Schedules = NewSecretsClient(c.cc), NewSchedulesClient(c.cc)
	c.Rekeying = NewRekeyingClient(c.cc)
	c.Endorsed = NewDataPolicyClient(c.cc)
	c.Sites, c.Mirrors, c.SignOn = NewSitesClient(c.cc), NewMirrorsClient(c.cc), NewSignOnClient(c.cc)
	c.Events, c.Alerts = NewEventsClient(c.cc), NewAlertsClient(c.cc)
	c.Processes, c.Notices = NewProcessesClient(c.cc), NewNoticesClient(c.cc)
	c.Reliability = NewReliabilityClient(c.cc)
	c.Backups = NewBackupsClient(c.cc)
	c.HTTPS = NewHTTPSClient(c.cc)
	c.Upgrades = NewUpgradesClient(c.cc)
	c.Power = NewPowerClient(c.cc)
	c.Queue, c.Services = NewQueueClient(c.cc), NewServicesClient(c.cc)
	c.VMs = NewVMsClient(c.cc)
	c.Images = NewImagesClient(c.cc)
	c.Volumes, c.Offline = NewVolumesClient(c.cc), NewOfflineClient(c.cc)
	c.Shares, c.Console = NewSharesClient(c.cc), NewConsoleClient(c.cc)
	c.Transactions = NewTransactionsClient(c.cc)
	c.Messages = NewMessagesClient(c.cc)
	return c, nil
}

// Close ends the connection; calls under way are cancelled at the daemon.
func (c *Client) Close() error {
	err := c.cc.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ready != nil {
		err = errors.Join(err, c.ready.Close())
		c.ready = nil
	}
	return err
}

// readyFor is how long the connection of Dial is kept for the first call. The daemon closes one that stays silent.
const readyFor = time.Second

func (c *Client) connect(ctx context.Context) (net.Conn, error) {
	c.mu.Lock()
	conn, age := c.ready, clock.Now().Sub(c.dialed)
	c.ready = nil
	c.mu.Unlock()
	if conn != nil && age > readyFor {
		conn.Close()
		conn = nil
	}
	var err error
	if conn == nil {
		conn, err = c.dial(ctx)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failed = err; err != nil {
		return nil, err
	}
	c.heard = &heard{Conn: conn}
	return c.heard, nil
}

// heard keeps the first that a connection says, which may be a refusal.
type heard struct {
	net.Conn
	mu    sync.Mutex
	first []byte
}

func (h *heard) Read(b []byte) (int, error) {
	n, err := h.Conn.Read(b)
	const most = 4 << 10
	h.mu.Lock()
	if left := most - len(h.first); left > 0 {
		h.first = append(h.first, b[:min(n, left)]...)
	}
	h.mu.Unlock()
	return n, err
}

// Write writes. When the daemon has turned the connection away meanwhile, what it
// said is still there to be read, and gRPC does not look.
func (h *heard) Write(b []byte) (int, error) {
	n, err := h.Conn.Write(b)
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		h.Read(make([]byte, 512))
	}
	return n, err
}

// wrap gives a call's error back as the daemon meant it.
func (c *Client) wrap(err error) error {
	if st, ok := status.FromError(err); !ok || st.Code() != codes.Unavailable || len(st.Details()) > 0 {
		return fromStatus(err)
	}
	c.mu.Lock()
	h, failed := c.heard, c.failed
	c.mu.Unlock()
	if failed != nil {
		return failed
	}
	if h == nil {
		return fromStatus(err)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.first) == 0 {
		return errs.E(errs.Unavailable, "", "", "the daemon closed the connection without replying: it is stopping, or is older than this command").
			WithRemedy("restart the daemon with this version of unum")
	}
	if r := socket.Refusal(h.first); r != nil {
		return r
	}
	return fromStatus(err)
}

func (c *Client) unary(ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, call grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	if err := c.refuseOldDaemon(ctx); err != nil {
		return err
	}
	return c.wrap(call(metadata.AppendToOutgoingContext(ctx, versionKey, version()), method, req, resp, cc, opts...))
}

func (c *Client) stream(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	if err := c.refuseOldDaemon(ctx); err != nil {
		return nil, err
	}
	s, err := open(metadata.AppendToOutgoingContext(ctx, versionKey, version()), d, cc, method, opts...)
	if err != nil {
		return nil, c.wrap(err)
	}
	return &streamOut{s, c}, nil
}

type streamOut struct {
	grpc.ClientStream
	c *Client
}

func (s *streamOut) RecvMsg(m any) error { return s.c.wrap(s.ClientStream.RecvMsg(m)) }
func (s *streamOut) SendMsg(m any) error { return s.c.wrap(s.ClientStream.SendMsg(m)) }

// NodeNames returns a function that spells IDs so that a request selects those nodes. It adds a prefix only if the daemon
// finds one of the given IDs ambiguous, because a daemon of release 0.5 does not know the prefix.
func (c *Client) NodeNames(ctx context.Context, nodes ...ids.Node) func(ids.Node) string {
	req := &ResolveRequest{}
	for _, n := range nodes {
		req.Names = append(req.Names, n.String())
	}
	if _, err := c.Node.Resolve(ctx, req); errs.Has(err, errs.Invalid) {
		return ids.Node.ExactName
	}
	return ids.Node.String
}

// NodeName is NodeNames for one node.
func (c *Client) NodeName(ctx context.Context, n ids.Node) string { return c.NodeNames(ctx, n)(n) }
