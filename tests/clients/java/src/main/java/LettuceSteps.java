import io.lettuce.core.ClientOptions;
import io.lettuce.core.LettuceFutures;
import io.lettuce.core.ReadFrom;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisFuture;
import io.lettuce.core.RedisURI;
import io.lettuce.core.ScanArgs;
import io.lettuce.core.ScanIterator;
import io.lettuce.core.SslOptions;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.SlotHash;
import io.lettuce.core.cluster.api.StatefulRedisClusterConnection;
import io.lettuce.core.cluster.api.async.RedisClusterAsyncCommands;
import io.lettuce.core.cluster.api.sync.RedisClusterCommands;
import io.lettuce.core.cluster.models.partitions.RedisClusterNode.NodeFlag;
import io.lettuce.core.codec.ByteArrayCodec;
import io.lettuce.core.codec.RedisCodec;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.masterreplica.MasterReplica;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.function.Function;

/** The steps in Lettuce. */
final class LettuceSteps implements Steps {
  private static final RedisCodec<String, byte[]> BYTES = RedisCodec.of(StringCodec.UTF8, ByteArrayCodec.INSTANCE);
  private static final Duration TIMEOUT = Duration.ofSeconds(5);

  private final RedisClusterCommands<String, String> commands;
  private final RedisClusterAsyncCommands<String, String> queue;
  private final RedisClusterCommands<String, byte[]> bytes;
  /** A connection to the master of a key, which transactions need. */
  private final Function<String, StatefulRedisConnection<String, String>> master;

  private LettuceSteps(RedisClient client, StatefulRedisConnection<String, String> connection) {
    commands = connection.sync();
    queue = connection.async();
    bytes = client.connect(BYTES).sync();
    master = key -> connection;
  }

  private LettuceSteps(RedisClusterClient client) {
    StatefulRedisClusterConnection<String, String> connection = client.connect();
    commands = connection.sync();
    queue = connection.async();
    bytes = client.connect(BYTES).sync();
    master = key -> {
      var node = connection.getPartitions().getPartitionBySlot(SlotHash.getSlot(key));
      return connection.getConnection(node.getNodeId());
    };
  }

  public static void main(String[] arguments) throws Exception {
    if (List.of("sentinel", "replica").contains(arguments[0])) Steps.serve(throughSentinels(arguments[0], arguments[1]));
    List<RedisURI> nodes = Arrays.stream(arguments[1].split(",")).map(address -> {
      var parts = address.split(":");
      return RedisURI.builder().withHost(parts[0]).withPort(Integer.parseInt(parts[1])).withTimeout(TIMEOUT).build();
    }).toList();
    if (arguments[0].equals("cluster")) {
      var cluster = RedisClusterClient.create(nodes);
      cluster.setOptions(clusterOptions());
      Steps.serve(new LettuceSteps(cluster));
    }
    RedisURI node = nodes.get(0);
    node.setDatabase(Integer.parseInt(arguments[2]));
    node.setClientName(NAME);
    var client = RedisClient.create(node);
    Steps.serve(new LettuceSteps(client, client.connect()));
  }

  private static LettuceSteps throughSentinels(String mode, String addresses) throws Exception {
    var builder = RedisURI.builder().withSentinelMasterId("mymaster").withSsl(Authority.isSet());
    for (String address : addresses.split(",")) {
      builder.withSentinel(secured(RedisURI.create("redis://" + address), System.getenv("SENTINEL_PASSWORD")));
    }
    RedisURI uri = secured(builder.build(), System.getenv("REDIS_PASSWORD"));
    var client = RedisClient.create(uri);
    if (Authority.isSet()) {
      var tls = SslOptions.builder().trustManager(Authority.managers()).build();
      client.setOptions(ClientOptions.builder().sslOptions(tls).build());
    }
    if (mode.equals("sentinel")) return new LettuceSteps(client, client.connect());
    var connection = MasterReplica.connect(client, StringCodec.UTF8, uri);
    connection.setReadFrom(ReadFrom.REPLICA_PREFERRED);
    return new LettuceSteps(client, connection);
  }

  private static RedisURI secured(RedisURI uri, String password) {
    uri.setSsl(Authority.isSet());
    if (password != null) uri.setAuthentication(password);
    return uri;
  }

  /** What a client needs to leave out a node that is gone: it asks for the masters now and then, and for those alone that answer. */
  static ClusterClientOptions clusterOptions() {
    var refresh = ClusterTopologyRefreshOptions.builder().enablePeriodicRefresh(Duration.ofSeconds(2)).build();
    return ClusterClientOptions.builder()
        .topologyRefreshOptions(refresh)
        .nodeFilter(node -> !node.is(NodeFlag.FAIL) && !node.is(NodeFlag.EVENTUAL_FAIL))
        .build();
  }

  public String name() {
    return commands.clientGetname();
  }

  public void put(String key, String value, long ttlMs) {
    if (ttlMs > 0) commands.psetex(key, ttlMs, value);
    else commands.set(key, value);
  }

  public String get(String key) {
    return commands.get(key);
  }

  public long ttl(String key) {
    return commands.pttl(key);
  }

  public byte[] binary(String key, byte[] value) {
    bytes.set(key, value);
    return bytes.get(key);
  }

  public long incr(String key) {
    return commands.incr(key);
  }

  public List<String> scan(int count) {
    return ScanIterator.scan(commands, ScanArgs.Builder.limit(count)).stream().toList();
  }

  public List<String> pipeline(List<String> keys) {
    List<RedisFuture<String>> sent = new ArrayList<>();
    for (int index = 0; index < keys.size(); index++) sent.add(queue.set(keys.get(index), Integer.toString(index)));
    keys.forEach(key -> sent.add(queue.get(key)));
    LettuceFutures.awaitAll(TIMEOUT, sent.toArray(RedisFuture[]::new));
    return sent.subList(keys.size(), sent.size()).stream().map(each -> each.toCompletableFuture().join()).toList();
  }

  public List<Object> multi(String key) {
    var one = master.apply(key).sync();
    one.multi();
    one.set(key, "1");
    one.incr(key);
    one.get(key);
    return one.exec().stream().skip(1).toList();
  }

  public void watch(String key) {
    var one = master.apply(key).sync();
    try {
      one.watch(key);
    } finally {
      one.unwatch();
    }
  }
}
