// The driver of franz-go for the case profiles. bench/profiles/drivers.py describes its input, its loads and its output.
package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const valuesBytes = 200_000 // of the different values of a job: more than a compressor looks back

var ctx = context.Background()

type job struct {
	words   map[string]string
	offsets []string
	values  [][]byte
	sent    int
}

func main() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		j := newJob(lines.Text())
		loads := map[string]func() (int, time.Duration){
			"produce": j.produce, "transact": j.transact, "connect": j.connect, "echo": j.echo,
			"follow": j.follow, "commit": j.commit, "consume": j.consume,
		}
		records, took := loads[j.words["load"]]()
		fmt.Println(records, took.Seconds(), j.sent)
	}
}

func newJob(line string) *job {
	j := &job{words: map[string]string{}}
	for _, word := range strings.Fields(line) {
		name, value, _ := strings.Cut(word, "=")
		j.words[name] = value
	}
	j.offsets = strings.Split(j.words["offsets"], ",")
	size := number(j.words["value_bytes"])
	for range 1 + valuesBytes/size {
		value := make([]byte, size)
		rand.Read(value[:size/2])
		j.values = append(j.values, value)
	}
	return j
}

func (j *job) produce() (int, time.Duration) {
	producer := j.producer()
	defer producer.Close()
	return j.time(func() int { return j.send(producer) })
}

func (j *job) transact() (int, time.Duration) {
	producer := j.producer(kgo.TransactionalID(j.words["id"]))
	defer producer.Close()
	return j.time(func() int {
		check(producer.BeginTransaction())
		records := j.send(producer)
		check(producer.EndTransaction(ctx, kgo.TryCommit))
		return records
	})
}

func (j *job) connect() (int, time.Duration) {
	return j.time(func() int {
		producer := j.producer()
		defer producer.Close()
		return j.send(producer)
	})
}

func (j *job) echo() (int, time.Duration) {
	producer, consumer := j.producer(), j.consumer(0)
	defer producer.Close()
	defer consumer.Close()
	return j.time(func() int {
		records := j.send(producer)
		for read := 0; read < records; {
			read += poll(consumer)
		}
		return records
	})
}

func (j *job) follow() (int, time.Duration) {
	consumer := j.consumer(0)
	defer consumer.Close()
	go func() {
		for fetches := consumer.PollFetches(ctx); !fetches.IsClientClosed(); fetches = consumer.PollFetches(ctx) {
			check(fetches.Err())
		}
	}()
	return j.produce()
}

func (j *job) commit() (int, time.Duration) {
	consumer := j.consumer(0)
	defer consumer.Close()
	return j.time(func() int {
		fetches := consumer.PollRecords(ctx, 1)
		check(fetches.Err())
		check(consumer.CommitRecords(ctx, fetches.Records()...))
		return fetches.NumRecords()
	})
}

func (j *job) consume() (int, time.Duration) {
	var records atomic.Int64
	var readers sync.WaitGroup
	began := time.Now()
	for group := range max(number(j.words["groups"]), 1) {
		consumer := j.consumer(group)
		defer consumer.Close()
		step := func() int { return poll(consumer) }
		readers.Go(func() { records.Add(int64(j.repeat(step, step()))) })
	}
	readers.Wait()
	return int(records.Load()), time.Since(began)
}

func (j *job) time(step func() int) (int, time.Duration) {
	step()
	began := time.Now()
	return j.repeat(step, 0), time.Since(began)
}

func (j *job) repeat(step func() int, records int) int {
	length, err := time.ParseDuration(j.words["seconds"] + "s")
	check(err)
	wanted, began := number(j.words["records"]), time.Now()
	for records == 0 || (records < wanted && time.Since(began) < length) {
		records += step()
	}
	return records
}

func (j *job) send(producer *kgo.Client) int {
	burst := number(j.words["burst"])
	for range burst {
		record := &kgo.Record{Partition: int32(j.sent % len(j.offsets)), Value: j.values[j.sent%len(j.values)]}
		producer.Produce(ctx, record, func(_ *kgo.Record, err error) { check(err) })
		j.sent++
	}
	check(producer.Flush(ctx))
	return burst
}

func poll(consumer *kgo.Client) int {
	fetches := consumer.PollFetches(ctx)
	check(fetches.Err())
	return fetches.NumRecords()
}

func (j *job) producer(options ...kgo.Opt) *kgo.Client {
	options = append(options, kgo.DefaultProduceTopic(j.words["topic"]), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	return j.client("producer.", options...)
}

func (j *job) consumer(group int) *kgo.Client {
	topic := j.words["topic"]
	if number(j.words["groups"]) > 0 {
		name := fmt.Sprint(j.words["id"], "-", group)
		return j.client("consumer.", kgo.ConsumerGroup(name), kgo.ConsumeTopics(topic), kgo.DisableAutoCommit())
	}
	offsets := map[int32]kgo.Offset{}
	for index, offset := range j.offsets {
		offsets[int32(index)] = kgo.NewOffset().At(int64(number(offset)))
	}
	return j.client("consumer.", kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: offsets}))
}

func (j *job) client(prefix string, options ...kgo.Opt) *kgo.Client {
	for word, value := range j.words {
		if name, found := strings.CutPrefix(word, prefix); found && name+"="+value != "enable.idempotence=true" {
			options = append(options, option(name, value))
		}
	}
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(j.words["broker"]))...)
	check(err)
	return client
}

// option translates an option of Java's client.
func option(name, value string) kgo.Opt {
	switch name {
	case "acks":
		return kgo.RequiredAcks([]kgo.Acks{kgo.AllISRAcks(), kgo.NoAck(), kgo.LeaderAck()}[number(value)+1])
	case "enable.idempotence":
		return kgo.DisableIdempotentWrite()
	case "compression.type":
		codecs := map[string]kgo.CompressionCodec{"none": kgo.NoCompression(), "lz4": kgo.Lz4Compression()}
		if codec, found := codecs[value]; found {
			return kgo.ProducerBatchCompression(codec)
		}
	case "batch.size", "max.request.size":
		return kgo.ProducerBatchMaxBytes(int32(number(value)))
	case "linger.ms":
		return kgo.ProducerLinger(time.Duration(number(value)) * time.Millisecond)
	case "max.in.flight.requests.per.connection":
		return kgo.MaxProduceRequestsInflightPerBroker(number(value))
	case "fetch.min.bytes":
		return kgo.FetchMinBytes(int32(number(value)))
	case "fetch.max.wait.ms": // franz-go refuses less than 10 ms
		return kgo.FetchMaxWait(time.Duration(max(number(value), 10)) * time.Millisecond)
	case "max.partition.fetch.bytes":
		return kgo.FetchMaxPartitionBytes(int32(number(value)))
	}
	panic("unknown option " + name + "=" + value)
}

func number(text string) int {
	found, err := strconv.Atoi(text)
	check(err)
	return found
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
