package redislock

import (
	"context"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	slotCount = 16384
	// mostSurveyed is how many of a cluster's configured addresses one survey asks, and how many of its primaries.
	mostSurveyed = 4
	// sampledKeys is how many keys are looked up to learn of those primaries.
	sampledKeys = 64
)

// view says which server has which slots. For a Sentinel, its primary has them all.
type view []redis.ClusterSlot

// survey asks the Sentinels, or some members of a cluster, side by side who the primaries are.
type survey struct {
	// The other fields are valid once ended is closed.
	ended   chan struct{}
	endedAt time.Duration
	views   []view
}

func startSurvey(client *Client, home node) *survey {
	s := &survey{ended: make(chan struct{})}

	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), bypassTimeout)
		defer cancel()

		if sentinel := client.sentinel; sentinel != nil {
			s.views = collectViews(ctx, sentinel.SentinelAddrs, func(address string) (view, error) {
				return askSentinel(ctx, sentinel, address)
			})
		} else {
			s.views = collectViews(ctx, client.link.someMembers(ctx), func(address string) (view, error) {
				return askMember(ctx, client.bypassOptions(home, address))
			})
		}

		s.endedAt = now()
		close(s.ended)
	}()

	return s
}

func (s *survey) isStale() bool {
	select {
	case <-s.ended:
		return now()-s.endedAt > watchTime
	default:
		return false
	}
}

// primaryOf returns the address that most Sentinels or cluster members have named. The first answer may be wrong:
// a server that is cut off from the others still names the old primary.
func (s *survey) primaryOf(ctx context.Context, key string) (string, error) {
	select {
	case <-s.ended:
	case <-ctx.Done():
		return "", ctx.Err()
	}

	slot := slotOf(key)
	votes := map[string]int{}
	winner := ""

	for _, slots := range slices.Concat(s.views...) {
		if slot < slots.Start || slot > slots.End || len(slots.Nodes) == 0 {
			continue
		}

		address := slots.Nodes[0].Addr
		votes[address]++
		if votes[address] > votes[winner] {
			winner = address
		}
	}

	if winner == "" {
		return "", errNoAnswer
	}

	return winner, nil
}

// collectViews waits only briefly for the others once it has an answer, since one of them may be dead.
func collectViews(ctx context.Context, addresses []string, ask func(address string) (view, error)) (views []view) {
	answers := make(chan view, len(addresses))

	for _, address := range addresses {
		go func() {
			var answer view
			_ = catchPanic(func() (err error) {
				answer, err = ask(address)
				return err
			})
			answers <- answer
		}()
	}

	var enough <-chan time.Time

	for range addresses {
		select {
		case answer := <-answers:
			if len(answer) > 0 {
				views = append(views, answer)
				enough = time.After(watchTime)
			}
		case <-enough:
			return views
		case <-ctx.Done():
			return views
		}
	}

	return views
}

func askSentinel(ctx context.Context, failover *redis.FailoverOptions, address string) (view, error) {
	login := &redis.Options{
		Username:  failover.SentinelUsername,
		Password:  failover.SentinelPassword,
		OnConnect: failover.OnConnect,
	}

	options := impatientOptions(login, address)
	options.Dialer = failover.Dialer
	options.TLSConfig = failover.TLSConfig

	sentinel := redis.NewSentinelClient(options)
	defer func() { _ = sentinel.Close() }()

	hostAndPort, err := sentinel.GetMasterAddrByName(ctx, failover.MasterName).Result()
	if err != nil {
		return nil, err
	}
	if len(hostAndPort) != 2 {
		return nil, unexpected(hostAndPort)
	}

	primary := redis.ClusterNode{Addr: net.JoinHostPort(hostAndPort[0], hostAndPort[1])}

	return view{{End: slotCount - 1, Nodes: []redis.ClusterNode{primary}}}, nil
}

func askMember(ctx context.Context, options *redis.Options) (view, error) {
	member := redis.NewClient(options)
	defer func() { _ = member.Close() }()

	answer, err := member.ClusterSlots(ctx).Result()
	if err != nil {
		return nil, err
	}

	// An address without a host means the host that was asked.
	host, _, _ := net.SplitHostPort(options.Addr)

	for _, slots := range answer {
		for i, server := range slots.Nodes {
			if port, lacksHost := strings.CutPrefix(server.Addr, ":"); lacksHost {
				slots.Nodes[i].Addr = net.JoinHostPort(host, port)
			}
		}
	}

	return answer, nil
}

// someMembers always includes configured addresses, because every member may have got a new one.
func (l *link) someMembers(ctx context.Context) []string {
	// ForEachMaster would first reload the slots, perhaps from the dead member. To look up a key asks nobody.
	var primaries []string

	for number := range sampledKeys {
		if primary, err := l.locate(ctx, strconv.Itoa(number)); err == nil {
			primaries = append(primaries, primary.client.Options().Addr)
		}
	}

	return distinct(slices.Concat(sample(l.clusterOptions().Addrs), sample(primaries)))
}

func sample(addresses []string) []string {
	chosen := distinct(addresses)
	rand.Shuffle(len(chosen), func(i, j int) { chosen[i], chosen[j] = chosen[j], chosen[i] })

	return chosen[:min(len(chosen), mostSurveyed)]
}

// slotOf is the CRC16 of the key or its hash tag, as in the cluster specification.
func slotOf(key string) int {
	_, afterBrace, _ := strings.Cut(key, "{")
	if tag, _, isClosed := strings.Cut(afterBrace, "}"); isClosed && tag != "" {
		key = tag
	}

	var crc uint16

	for _, character := range []byte(key) {
		crc ^= uint16(character) << 8
		for range 8 {
			crc = crc<<1 ^ (crc>>15)*0x1021
		}
	}

	return int(crc % slotCount)
}
