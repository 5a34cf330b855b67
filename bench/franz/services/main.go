// Many small franz-go clients, like the services of a company that share a cluster.
//
// Each service has two instances. It writes to its own topic, and reads the topics of the next three services in its
// own consumer group, so three groups read each topic. The program creates the topics if they do not exist. Every run
// uses new groups, which skip the records of earlier runs.
//
// When all groups are stable, the program prints "begin" and "end" around the measured time, and then the result as
// JSON. It exits with status 1 if a request fails, if a group misses a record, or if a stable group rebalances.
package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	pseudo "math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kbroker.test/bench/security"
)

const (
	instancesPerService = 2
	groupsPerTopic      = 3
	partitionsPerTopic  = 6
	valueBytes          = 500
	// These two are the defaults of the Java clients.
	linger       = 5 * time.Millisecond
	fetchMaxWait = 500 * time.Millisecond

	warmUp       = time.Second
	startTimeout = 2 * time.Minute
)

var (
	broker   = flag.String("broker", "", "host:port")
	prefix   = flag.String("prefix", "service-", "the prefix of topic names, group IDs and client IDs")
	services = flag.Int("services", 50, "the number of services, at least 3")
	replicas = flag.Int("replicas", 1, "the replication factor of new topics")
	rate     = flag.Float64("rate", 300, "records per second, from all services together")
	seconds  = flag.Float64("seconds", 10, "the measured time")
	consume  = flag.Bool("consume", true, "read the records")
	commit   = flag.Bool("commit", false, "commit synchronously after each poll, instead of about every 5 seconds")
	sessions = flag.Bool("sessions", true, "use fetch sessions")
	drain    = flag.Duration("drain", 30*time.Second, "how long to wait for the last records")

	began      = time.Now()
	value      = make([]byte, valueBytes)
	records    = newLedger()
	requests   requestCounter
	measuring  atomic.Bool
	rebalances atomic.Int64
)

// result describes the measured time.
type result struct {
	Seconds  float64   `json:"seconds"`
	Produces int64     `json:"produces"` // completed requests
	Fetches  int64     `json:"fetches"`
	Commits  int64     `json:"commits"`
	Delays   []float64 `json:"delays"` // seconds from Produce to PollFetches, for each record and group
}

// instance is one process of a service.
type instance struct {
	service  int
	producer *kgo.Client
	assigned atomic.Int64 // the number of partitions that its consumer owns
}

func main() {
	flag.Parse()
	if *broker == "" || *services < groupsPerTopic || *rate <= 0 {
		log.Fatalf("Specify -broker, a positive -rate, and at least %d -services.", groupsPerTopic)
	}
	rand.Read(value)
	createTopics()
	instances := startProducers()
	if *consume {
		stopConsumers := startConsumers(instances)
		defer stopConsumers()
	}
	rebalances.Store(0)
	measured := measure(instances)
	await(*drain, records.checkAllRead)
	if rebalances.Load() > 0 {
		log.Fatal("A group rebalanced during the measurement.")
	}
	measured.Delays = records.measuredDelays()
	check(json.NewEncoder(os.Stdout).Encode(measured))
}

func nameOf(service int) string {
	return fmt.Sprintf("%s%d", *prefix, service%*services)
}

func open(service int, options ...kgo.Opt) *kgo.Client {
	secured, err := security.Options()
	check(err)
	options = append(options, kgo.SeedBrokers(*broker), kgo.ClientID(nameOf(service)), kgo.WithHooks(&requests))
	client, err := kgo.NewClient(append(options, secured...)...)
	check(err)
	return client
}

func createTopics() {
	client := open(0)
	defer client.Close()
	request := kmsg.NewPtrCreateTopicsRequest()
	for service := range *services {
		request.Topics = append(request.Topics, kmsg.CreateTopicsRequestTopic{
			Topic: nameOf(service), NumPartitions: partitionsPerTopic, ReplicationFactor: int16(*replicas),
		})
	}
	response, err := request.RequestWith(context.Background(), client)
	check(err)
	for _, topic := range response.Topics {
		if err := kerr.ErrorForCode(topic.ErrorCode); !errors.Is(err, kerr.TopicAlreadyExists) {
			check(err)
		}
	}
}

// startProducers lets each instance write to all of its partitions, so that opening connections and files is not measured.
func startProducers() []*instance {
	instances := make([]*instance, *services*instancesPerService)
	for number := range instances {
		service := number / instancesPerService
		instances[number] = &instance{service: service, producer: open(service,
			kgo.DefaultProduceTopic(nameOf(service)),
			kgo.RecordPartitioner(kgo.ManualPartitioner()),
			kgo.ProducerBatchCompression(kgo.NoCompression()),
			kgo.ProducerLinger(linger),
			kgo.UnknownTopicRetries(-1),
		)}
		for partition := range int32(partitionsPerTopic) {
			instances[number].send(partition)
		}
	}
	flush(instances)
	return instances
}

// startConsumers returns when all groups are stable and have caught up. Its result makes the consumers leave their groups.
func startConsumers(instances []*instance) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, each := range instances {
		running.Go(func() { each.poll(ctx) })
	}
	await(startTimeout, func() error {
		for _, each := range instances {
			if each.assigned.Load() != groupsPerTopic*partitionsPerTopic/instancesPerService {
				return fmt.Errorf("the group of service %d is not stable", each.service)
			}
		}
		return records.checkAllRead()
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// measure sends records at even intervals, each from a random instance to a random partition. It does not wait for
// acknowledgements, so a stall of the broker delays every record that is due during the stall.
func measure(instances []*instance) result {
	random := pseudo.New(pseudo.NewPCG(1, 1))
	sendFor := func(seconds float64) {
		start := time.Now()
		for sent := 1.0; sent-1 < seconds**rate; sent++ {
			instances[random.IntN(len(instances))].send(random.Int32N(partitionsPerTopic))
			time.Sleep(time.Duration(sent / *rate * float64(time.Second)) - time.Since(start))
		}
	}
	sendFor(warmUp.Seconds())
	fmt.Println("begin")
	start := time.Now()
	measuring.Store(true)
	sendFor(*seconds)
	measuring.Store(false)
	measured := result{
		Seconds:  time.Since(start).Seconds(),
		Produces: requests[kmsg.Produce].Load(),
		Fetches:  requests[kmsg.Fetch].Load(),
		Commits:  requests[kmsg.OffsetCommit].Load(),
	}
	fmt.Println("end")
	sendFor(warmUp.Seconds() / 4) // the load continues while the benchmark reads the brokers' counters
	flush(instances)
	return measured
}

// send writes a record whose key is its number in the ledger.
func (i *instance) send(partition int32) {
	var readers []int
	for distance := 1; *consume && distance <= groupsPerTopic; distance++ {
		readers = append(readers, (i.service+*services-distance)%*services)
	}
	key := binary.BigEndian.AppendUint64(nil, records.add(readers, measuring.Load()))
	record := &kgo.Record{Key: key, Value: value, Partition: partition}
	i.producer.Produce(context.Background(), record, func(_ *kgo.Record, err error) { check(err) })
}

func flush(instances []*instance) {
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	for _, each := range instances {
		check(each.producer.Flush(ctx))
	}
}

func (i *instance) poll(ctx context.Context) {
	consumer := open(i.service, i.consumerOptions()...)
	defer consumer.Close()
	for {
		fetches := consumer.PollFetches(ctx)
		if ctx.Err() != nil {
			return
		}
		check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) {
			records.markRead(binary.BigEndian.Uint64(record.Key), i.service)
		})
		if *commit {
			// Commits may fail while the members are joining or leaving.
			if err := consumer.CommitUncommittedOffsets(ctx); measuring.Load() {
				check(err)
			}
		}
	}
}

func (i *instance) consumerOptions() []kgo.Opt {
	var topics []string
	for distance := 1; distance <= groupsPerTopic; distance++ {
		topics = append(topics, nameOf(i.service+distance))
	}
	options := []kgo.Opt{
		kgo.ConsumerGroup(fmt.Sprintf("%s-%d", nameOf(i.service), began.UnixMilli())),
		kgo.ConsumeTopics(topics...),
		kgo.ConsumeResetOffset(kgo.NewOffset().AfterMilli(began.UnixMilli())),
		kgo.FetchMaxWait(fetchMaxWait),
		kgo.Balancers(kgo.RangeBalancer()), // it is eager, so each assignment replaces the previous assignment
		kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, assignment map[string][]int32) {
			count := 0
			for _, partitions := range assignment {
				count += len(partitions)
			}
			rebalances.Add(1)
			i.assigned.Store(int64(count))
		}),
	}
	if *commit {
		options = append(options, kgo.DisableAutoCommit())
	} else { // the intervals differ, because real services do not all commit at the same moment
		options = append(options, kgo.AutoCommitInterval(4*time.Second+pseudo.N(2*time.Second)))
	}
	if !*sessions {
		options = append(options, kgo.DisableFetchSessions())
	}
	return options
}

// requestCounter counts the responses that arrive in the measured time, by API key.
type requestCounter [kmsg.MaxKey + 1]atomic.Int64

func (c *requestCounter) OnBrokerE2E(_ kgo.BrokerMetadata, key int16, request kgo.BrokerE2E) {
	if measuring.Load() && request.Err() == nil {
		c[key].Add(1)
	}
}

// await waits until a condition reports no error, and exits with the last error after the timeout.
func await(timeout time.Duration, condition func() error) {
	for deadline := time.Now().Add(timeout); condition() != nil; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			check(condition())
		}
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
