package redislock

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
)

// origin tells operators who asks: host, process and program, as in web-7/4121/backup.
var origin = sync.OnceValue(func() string {
	host, _ := os.Hostname()
	program, _ := os.Executable()
	return fmt.Sprintf("%s/%d/%s", readable(host), os.Getpid(), readable(filepath.Base(program)))
})

// readable makes a name short, and safe to give to a shell without quotes.
func readable(name string) string {
	name = regexp.MustCompile(`[^\w.-]`).ReplaceAllString(name, "_")
	return cmp.Or(name[:min(len(name), 64)], "unknown")
}

// newOwner returns a name for one acquisition. So a request that is sent twice counts once.
func newOwner(metadata string) string {
	owner := origin() + "/" + rand.Text()
	if metadata != "" {
		owner += " " + metadata
	}
	return owner
}

// ownerFormat matches the owners of all clients of redislock: host/process/program/random, and the label after a space.
var ownerFormat = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`(?s)^([^/ ]+)/(\d{1,10})/[^/ ]+/[^/ ]{16,}(?: (.*))?$`)
})

// holderOf returns what an owner tells about its holder. An owner in another format tells nothing.
func holderOf(owner string) Holder {
	parts := ownerFormat().FindStringSubmatch(owner)
	if parts == nil {
		return Holder{Owner: owner}
	}

	host, process, label := parts[1], parts[2], parts[3]
	pid, _ := strconv.Atoi(process)

	return Holder{Owner: owner, Label: label, Host: host, PID: pid}
}

func metadataOf(owner string) string {
	_, metadata, _ := strings.Cut(owner, " ")
	return metadata
}
