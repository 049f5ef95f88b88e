package bench

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"sync"
	"time"
)

// clientCounts holds the query and error counts of one client process.
type clientCounts struct {
	Queries []uint32 // completed queries per client
	Errors  int
	First   string // text of the first error
}

// These concurrency limits apply to each client process.
const (
	concurrentLogins        = 16
	concurrentShortSessions = 8
)

// RunClients is the main function of a client process of Crowd. Its arguments are the address, the
// mode ("stay" for persistent connections, otherwise short sessions), the number of clients and the
// duration in seconds.
func RunClients(args []string) error {
	if len(args) != 4 {
		return fmt.Errorf("want 4 arguments, got %q", args)
	}
	n, err := strconv.Atoi(args[2])
	if err != nil {
		return err
	}
	seconds, err := strconv.Atoi(args[3])
	if err != nil {
		return err
	}
	var conns []*rawClient
	if args[1] == "stay" {
		if conns, err = connectAll(args[0], n); err != nil {
			return err
		}
	}
	fmt.Println("ready")
	if _, err := bufio.NewReader(os.Stdin).ReadString('\n'); err != nil {
		return err
	}
	t := clientCounts{}
	end := time.Now().Add(time.Duration(seconds) * time.Second)
	if args[1] == "stay" {
		t.runQueries(conns, end)
	} else {
		t.runShortSessions(args[0], end)
	}
	return json.NewEncoder(os.Stdout).Encode(t)
}

// connectAll opens n connections, concurrentLogins at a time.
func connectAll(address string, n int) ([]*rawClient, error) {
	conns, errs := make([]*rawClient, n), make([]error, concurrentLogins)
	var all sync.WaitGroup
	for worker := range concurrentLogins {
		all.Go(func() {
			for i := worker; i < n && errs[worker] == nil; i += concurrentLogins {
				conns[i], errs[worker] = logIn(address)
			}
		})
	}
	all.Wait()
	for _, err := range errs {
		if err != nil {
			return nil, err
		}
	}
	return conns, nil
}

// runQueries runs queries in a loop on every connection until the given end time.
func (t *clientCounts) runQueries(conns []*rawClient, end time.Time) {
	t.repeatUntil(len(conns), end, func(i int) error { return conns[i].query() })
}

// runShortSessions repeatedly connects, runs one query and disconnects, until the given end time.
func (t *clientCounts) runShortSessions(address string, end time.Time) {
	t.repeatUntil(concurrentShortSessions, end, func(int) error {
		c, err := logIn(address)
		if err != nil {
			return err
		}
		defer c.close()
		return c.query()
	})
}

// repeatUntil calls the function once repeatedly on n goroutines until the end time, and counts the
// successes.
func (t *clientCounts) repeatUntil(n int, end time.Time, once func(i int) error) {
	t.Queries = make([]uint32, n)
	var mu sync.Mutex
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() { // runs until the end time or its first error
			for time.Now().Before(end) {
				if err := once(i); err != nil {
					mu.Lock()
					t.recordError(err)
					mu.Unlock()
					return
				}
				t.Queries[i]++
			}
		})
	}
	all.Wait()
}

func (t *clientCounts) recordError(err error) {
	if t.Errors++; t.Errors == 1 {
		t.First = err.Error()
	}
}

// rawClient is a minimal PostgreSQL client. It uses as little CPU and memory as possible, to leave
// both to the proxy under test.
type rawClient struct {
	net.Conn
	header [5]byte
}

// logIn opens a connection without a password; the cluster uses trust authentication.
func logIn(address string) (*rawClient, error) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return nil, err
	}
	c := &rawClient{Conn: conn}
	const params = "\x00\x03\x00\x00user\x00postgres\x00database\x00postgres\x00\x00"
	packet := binary.BigEndian.AppendUint32(nil, uint32(4+len(params)))
	if _, err := c.Write(append(packet, params...)); err != nil {
		return nil, err
	}
	return c, c.awaitReadyForQuery()
}

func (c *rawClient) query() error {
	const text = "SELECT 1\x00"
	if _, err := c.Write(append(binary.BigEndian.AppendUint32([]byte{'Q'}, uint32(4+len(text))), text...)); err != nil {
		return err
	}
	return c.awaitReadyForQuery()
}

func (c *rawClient) close() {
	_, _ = c.Write([]byte{'X', 0, 0, 0, 4})
	_ = c.Close()
}

// awaitReadyForQuery reads messages up to ReadyForQuery. It returns an error if it receives an
// ErrorResponse.
func (c *rawClient) awaitReadyForQuery() error {
	var buf [2048]byte
	for {
		if _, err := io.ReadFull(c, c.header[:]); err != nil {
			return err
		}
		size := int(binary.BigEndian.Uint32(c.header[1:])) - 4
		if size < 0 || size > len(buf) {
			return fmt.Errorf("message %q of %d bytes", c.header[0], size)
		}
		if _, err := io.ReadFull(c, buf[:size]); err != nil {
			return err
		}
		switch c.header[0] {
		case 'E':
			return fmt.Errorf("server error: %q", buf[:size])
		case 'Z':
			return nil
		}
	}
}
