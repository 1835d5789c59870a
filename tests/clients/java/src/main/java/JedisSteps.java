import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.stream.Collectors;
import javax.net.ssl.SSLContext;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.Response;
import redis.clients.jedis.UnifiedJedis;

/** The steps in Jedis. */
final class JedisSteps implements Steps {
  private final UnifiedJedis client;

  private JedisSteps(UnifiedJedis client) {
    this.client = client;
  }

  public static void main(String[] arguments) throws Exception {
    var nodes = Arrays.stream(arguments[1].split(",")).map(HostAndPort::from).toList();
    var config = login(System.getenv("REDIS_PASSWORD"));
    if (arguments[0].equals("sentinel")) {
      var sentinels = RedisSentinelClient.builder().masterName("mymaster").sentinels(new LinkedHashSet<>(nodes));
      sentinels.sentinelClientConfig(login(System.getenv("SENTINEL_PASSWORD")).build());
      Steps.serve(new JedisSteps(sentinels.clientConfig(config.build()).build()));
    }
    if (arguments[0].equals("cluster")) {
      var all = nodes.stream().collect(Collectors.toSet());
      Steps.serve(new JedisSteps(RedisClusterClient.builder().nodes(all).clientConfig(config.build()).build()));
    }
    config.database(Integer.parseInt(arguments[2])).clientName(NAME);
    Steps.serve(new JedisSteps(RedisClient.builder().hostAndPort(nodes.get(0)).clientConfig(config.build()).build()));
  }

  private static DefaultJedisClientConfig.Builder login(String password) throws Exception {
    var config = DefaultJedisClientConfig.builder().user(System.getenv("REDIS_USER")).password(password);
    if (Authority.isSet()) {
      var context = SSLContext.getInstance("TLS");
      context.init(null, Authority.managers().getTrustManagers(), null);
      config.ssl(true).sslSocketFactory(context.getSocketFactory());
    }
    return config;
  }

  public String name() {
    var reply = client.sendCommand(redis.clients.jedis.Protocol.Command.CLIENT, "GETNAME");
    return new String((byte[]) reply, StandardCharsets.UTF_8);
  }

  public void put(String key, String value, long ttlMs) {
    if (ttlMs > 0) client.psetex(key, ttlMs, value);
    else client.set(key, value);
  }

  public String get(String key) {
    return client.get(key);
  }

  public long ttl(String key) {
    return client.pttl(key);
  }

  public byte[] binary(String key, byte[] value) {
    byte[] name = key.getBytes(StandardCharsets.UTF_8);
    client.set(name, value);
    return client.get(name);
  }

  public long incr(String key) {
    return client.incr(key);
  }

  public List<String> scan(int count) {
    return new ArrayList<>(client.scanIteration(count, "*").collect(new ArrayList<>()));
  }

  public List<String> pipeline(List<String> keys) {
    try (var pipeline = client.pipelined()) {
      for (int index = 0; index < keys.size(); index++) pipeline.set(keys.get(index), Integer.toString(index));
      List<Response<String>> found = keys.stream().map(pipeline::get).toList();
      pipeline.sync();
      return found.stream().map(Response::get).toList();
    }
  }

  public List<Object> multi(String key) {
    try (var transaction = client.multi()) {
      transaction.set(key, "1");
      transaction.incr(key);
      transaction.get(key);
      return transaction.exec().subList(1, 3);
    }
  }

  public void watch(String key) {
    try (var transaction = client.transaction(false)) {
      try {
        transaction.watch(key);
      } finally {
        transaction.unwatch();
      }
    }
  }
}
