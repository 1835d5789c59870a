// Checks the checkpoints, tiles and proofs of an audit log with the libraries of Go's checksum database.
//
// It reads one job as JSON from its input, and prints the size of the log. After a failed check, its exit code is 1.
package main

import (
	"crypto/ed25519"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"

	"golang.org/x/mod/sumdb/note"
	"golang.org/x/mod/sumdb/tlog"
)

type job struct {
	// The URL before /checkpoint, and the key of the log.
	Prefix, Key string
	// The keys of witnesses that must have signed the present checkpoint.
	Witnesses []string
	// Proofs of entries.
	Included []struct{ Entry, Proof string }
	// Proofs of consistency, each with its earlier checkpoint.
	Grown []struct{ Old, Proof string }
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func require(isSo bool, problem string) {
	if !isSo {
		log.Fatal(problem)
	}
}

// The tiles of a log. Their paths lack the height, which those of Go have.
type server string

func (s server) get(path string) []byte {
	response := must(http.Get(string(s) + "/" + path))
	defer response.Body.Close()
	require(response.StatusCode == http.StatusOK, path+": "+response.Status)
	return must(io.ReadAll(response.Body))
}

func (s server) tile(tile tlog.Tile) []byte {
	return s.get(strings.NewReplacer("tile/8/data/", "tile/entries/", "tile/8/", "tile/").Replace(tile.Path()))
}

func (s server) Height() int { return 8 }

func (s server) SaveTiles([]tlog.Tile, [][]byte) {}

func (s server) ReadTiles(tiles []tlog.Tile) (data [][]byte, err error) {
	for _, tile := range tiles {
		data = append(data, s.tile(tile))
	}
	return data, nil
}

// A key of c2sp.org/tlog-cosignature, which has the three parts of its text.
type witness []string

func (w witness) Name() string { return w[0] }

func (w witness) KeyHash() uint32 { return uint32(must(strconv.ParseUint(w[1], 16, 32))) }

func (w witness) Verify(text, signature []byte) bool {
	key := must(base64.StdEncoding.DecodeString(w[2]))
	message := fmt.Sprintf("cosignature/v1\ntime %d\n%s", binary.BigEndian.Uint64(signature), text)
	return key[0] == 4 && ed25519.Verify(key[1:], []byte(message), signature[8:])
}

func open(signed string, key note.Verifier) tlog.Tree {
	lines := strings.Split(must(note.Open([]byte(signed), note.VerifierList(key))).Text, "\n")
	require(lines[0] == key.Name(), "the origin is not the name of the key")
	return tlog.Tree{N: must(strconv.ParseInt(lines[1], 10, 64)), Hash: must(tlog.ParseHash(lines[2]))}
}

// Returns the number after the prefix of a proof, its hashes and its tree.
func parse(proof, prefix string, key note.Verifier) (number int64, hashes []tlog.Hash, tree tlog.Tree) {
	head, signed, _ := strings.Cut(proof, "\n\n")
	require(strings.HasPrefix(head, prefix), "the proof does not begin with "+prefix)
	lines := strings.Split(head[len(prefix):], "\n")
	for _, line := range lines[1:] {
		hashes = append(hashes, must(tlog.ParseHash(line)))
	}
	return must(strconv.ParseInt(lines[0], 10, 64)), hashes, open(signed, key)
}

// Compares each entry with its hash. The reader checks each tile against the signed root.
func checkEntries(tiles server, tree tlog.Tree, reader tlog.HashReader) {
	for _, tile := range tlog.NewTiles(8, 0, tree.N) {
		if tile.L != 0 {
			continue
		}
		var indexes []int64
		for place := 0; place < tile.W; place++ {
			indexes = append(indexes, tlog.StoredHashIndex(0, tile.N*256+int64(place)))
		}
		tile.L = -1
		bundle := tiles.tile(tile)
		for _, hash := range must(reader.ReadHashes(indexes)) {
			end := 2 + int(binary.BigEndian.Uint16(bundle))
			require(tlog.RecordHash(bundle[2:end]) == hash, "an entry differs from its hash")
			bundle = bundle[end:]
		}
		require(len(bundle) == 0, "a bundle is too long")
	}
}

func main() {
	var job job
	check(json.NewDecoder(os.Stdin).Decode(&job))
	key, tiles := must(note.NewVerifier(job.Key)), server(job.Prefix)
	signed := tiles.get("checkpoint")
	present := open(string(signed), key)
	for _, text := range job.Witnesses {
		must(note.Open(signed, note.VerifierList(witness(strings.SplitN(text, "+", 3)))))
	}
	reader := tlog.TileHashReader(present, tiles)
	checkEntries(tiles, present, reader)

	// The present tree must begin with each tree that was ever signed.
	trees := map[tlog.Tree]bool{}
	for _, one := range job.Included {
		index, hashes, tree := parse(one.Proof, "c2sp.org/tlog-proof@v1\nindex ", key)
		check(tlog.CheckRecord(hashes, tree.N, tree.Hash, index, tlog.RecordHash([]byte(one.Entry))))
		trees[tree] = true
	}
	for _, one := range job.Grown {
		size, hashes, tree := parse(one.Proof, "old ", key)
		check(tlog.CheckTree(hashes, tree.N, tree.Hash, size, open(one.Old, key).Hash))
		trees[tree] = true
	}
	for tree := range trees {
		require(tree.N <= present.N && must(tlog.TreeHash(tree.N, reader)) == tree.Hash, "the log has lost a signed tree")
	}
	fmt.Println(present.N)
}
