// A replicated counter or shop on hashicorp/raft with its BoltDB store, which fsyncs every batch of entries.
//
// This program is the counterpart of library_member.py, and has the protocol of harness/members.py.
package main

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb"
	"github.com/shopspring/decimal"
)

// The callers place this many different orders in turn.
const orderCount = 10_000

type counter struct{ value uint64 }

func (c *counter) Apply(entry *raft.Log) any {
	c.value += binary.BigEndian.Uint64(entry.Data)
	return c.value
}

func (c *counter) Snapshot() (raft.FSMSnapshot, error) { return snapshot(c.value), nil }

func (c *counter) Restore(source io.ReadCloser) error {
	return binary.Read(source, binary.BigEndian, &c.value)
}

type snapshot uint64

func (s snapshot) Persist(sink raft.SnapshotSink) error {
	if err := binary.Write(sink, binary.BigEndian, s); err != nil {
		return err
	}
	return sink.Close()
}

func (snapshot) Release() {}

type line struct {
	SKU   string          `json:"sku"`
	Count int             `json:"count"`
	Price decimal.Decimal `json:"price"`
}

type order struct {
	ID       uuid.UUID `json:"id"`
	Customer string    `json:"customer"`
	Placed   time.Time `json:"placed"`
	Status   string    `json:"status"`
	Lines    []line    `json:"lines"`
	Note     *string   `json:"note"`
}

func newOrder(number int) *order {
	made := &order{
		Customer: fmt.Sprint("customer ", number),
		Placed:   time.Date(2026, 1, 1, 0, 0, number, 0, time.UTC),
		Status:   "open",
	}
	binary.BigEndian.PutUint64(made.ID[8:], uint64(number))
	for n := 0; n < 3; n++ {
		price := decimal.New(int64(number+n), -2)
		made.Lines = append(made.Lines, line{fmt.Sprint("sku-", number+n), n + 1, price})
	}
	return made
}

// A shop stores and counts orders. A shallow copy of it is its snapshot.
type shop struct {
	Orders map[uuid.UUID]*order
	Value  uint64
}

func (s *shop) Apply(entry *raft.Log) any {
	placed := new(order)
	check(json.Unmarshal(entry.Data, placed))
	s.Orders[placed.ID] = placed
	s.Value++
	return s.Value
}

func (s *shop) Snapshot() (raft.FSMSnapshot, error) { return &shop{maps.Clone(s.Orders), s.Value}, nil }

func (s *shop) Restore(source io.ReadCloser) error {
	*s = shop{}
	return json.NewDecoder(source).Decode(s)
}

func (s *shop) Persist(sink raft.SnapshotSink) error {
	if err := json.NewEncoder(sink).Encode(s); err != nil {
		return err
	}
	return sink.Close()
}

func (*shop) Release() {}

// workload returns the state machine, and a function that encodes its next command.
func workload(name string) (raft.FSM, func() []byte) {
	if name == "counter" {
		return &counter{}, func() []byte { return binary.BigEndian.AppendUint64(nil, 1) }
	}
	orders := make([]*order, orderCount)
	for number := range orders {
		orders[number] = newOrder(number)
	}
	var placed atomic.Uint64
	next := func() []byte { return must(json.Marshal(orders[placed.Add(1)%orderCount])) }
	return &shop{Orders: map[uuid.UUID]*order{}}, next
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func start(machine raft.FSM, variant, directory, own string, addresses []string) *raft.Raft {
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(own)
	config.LogLevel = "error"
	// A suspended cluster must keep its leader.
	config.HeartbeatTimeout, config.ElectionTimeout, config.LeaderLeaseTimeout = time.Hour, time.Hour, time.Hour
	cachedEntries := 512
	if variant == "batching" {
		config.MaxAppendEntries = 1024 // the largest value that the library accepts
		config.BatchApplyCh = true
		cachedEntries = 16384
	}
	check(os.MkdirAll(directory, 0o700))
	store := must(raftboltdb.NewBoltStore(filepath.Join(directory, "raft.db")))
	snapshots := must(raft.NewFileSnapshotStore(directory, 1, os.Stderr))
	transport := must(raft.NewTCPTransport(own, nil, 3, time.Hour, os.Stderr))
	var cluster raft.Configuration
	for _, address := range addresses {
		server := raft.Server{ID: raft.ServerID(address), Address: raft.ServerAddress(address)}
		cluster.Servers = append(cluster.Servers, server)
	}
	check(raft.BootstrapCluster(config, store, store, snapshots, transport, cluster))
	entries := must(raft.NewLogCache(cachedEntries, store))
	node := must(raft.NewRaft(config, machine, entries, store, snapshots, transport))
	if own == addresses[0] {
		campaign(transport, addresses)
	}
	return node
}

// campaign starts an election without waiting for the timeout, as soon as all members listen.
func campaign(transport *raft.NetworkTransport, addresses []string) {
	for _, address := range addresses {
		connection, err := net.Dial("tcp", address)
		for ; err != nil; connection, err = net.Dial("tcp", address) {
			time.Sleep(20 * time.Millisecond)
		}
		check(connection.Close())
	}
	request := raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
	own := transport.LocalAddr()
	check(transport.TimeoutNow(raft.ServerID(own), own, &request, new(raft.TimeoutNowResponse)))
}

// add replicates a command, and returns the counter's new value.
func add(node *raft.Raft, command []byte) uint64 {
	future := node.Apply(command, 0)
	check(future.Error())
	return future.Response().(uint64)
}

// load returns the number of completed calls, and the elapsed seconds.
func load(node *raft.Raft, next func() []byte, callers int, seconds float64) (uint64, float64) {
	var calls atomic.Uint64
	var running sync.WaitGroup
	before := add(node, next())
	started := time.Now()
	for i := 0; i < callers; i++ {
		running.Add(1)
		go func() {
			defer running.Done()
			for first := true; first || time.Since(started).Seconds() < seconds; first = false {
				add(node, next())
				calls.Add(1)
			}
		}()
	}
	running.Wait()
	elapsed := time.Since(started).Seconds()
	if growth := add(node, next()) - 1 - before; growth != calls.Load() {
		log.Fatalf("%d calls succeeded, and the counter grew by %d", calls.Load(), growth)
	}
	return calls.Load(), elapsed
}

func main() {
	if len(os.Args) != 6 {
		log.Fatal("usage: library_member default|batching LOAD DIRECTORY OWN_ADDRESS ADDRESS,ADDRESS,...")
	}
	machine, next := workload(os.Args[2])
	node := start(machine, os.Args[1], os.Args[3], os.Args[4], strings.Split(os.Args[5], ","))
	for node.Leader() == "" {
		time.Sleep(20 * time.Millisecond)
	}
	fmt.Println("leader:", node.State() == raft.Leader)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var callers int
		var seconds float64
		must(fmt.Sscan(lines.Text(), &callers, &seconds))
		fmt.Println(load(node, next, callers, seconds))
	}
}
