import com.google.gson.GsonBuilder;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.api.map.event.EntryExpiredListener;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;

/** Redisson offers objects instead of commands, so it has only `put`, `get`, `round`, and one step for each tested object. */
final class RedissonSteps {
  private static final long PATIENCE_S = 60;
  /** The id of a second lock owner. */
  private static final long OTHER_THREAD = -1;

  public static void main(String[] arguments) throws Exception {
    String scheme = Authority.isSet() ? "rediss://" : "redis://";
    var nodes = Arrays.stream(arguments[1].split(",")).map(node -> scheme + node).toArray(String[]::new);
    var config = new Config().setCodec(StringCodec.INSTANCE).setMinCleanUpDelay(1);
    config.setPassword(System.getenv("REDIS_PASSWORD"));
    if (Authority.isSet()) config.setSslTrustManagerFactory(Authority.managers());
    switch (arguments[0]) {
      // It reads from replicas by default.
      case "sentinel", "replica" -> config.useSentinelServers().setMasterName("mymaster").addSentinelAddress(nodes);
      case "cluster" -> config.useClusterServers().addNodeAddress(nodes);
      default -> config.useSingleServer().setAddress(nodes[0]);
    }
    var client = Redisson.create(config);
    var gson = new GsonBuilder().serializeNulls().create();
    for (var input = new Scanner(System.in); input.hasNextLine(); ) {
      try {
        Object found = run(client, gson.fromJson(input.nextLine(), String[].class));
        System.out.println(gson.toJson(Collections.singletonMap("ok", found)));
      } catch (Exception error) {
        System.out.println(gson.toJson(Map.of("error", error.toString())));
      }
    }
    System.exit(0);
  }

  private static Object run(RedissonClient client, String[] words) throws Exception {
    String key = words[1];
    switch (words[0]) {
      case "put":
        client.getBucket(key).set(words[2]);
        return true;
      case "get":
        return client.getBucket(key).get();
      case "round":
        for (int index = 0; index < Integer.parseInt(words[2]); index++) {
          var bucket = client.getBucket(key + ":" + index);
          bucket.set(words[3]);
          if (!words[3].equals(bucket.get())) throw new IllegalStateException(bucket.getName() + " has another value");
        }
        return true;
      case "lock":
        var lock = client.getLock(key);
        lock.lock();
        boolean isTakenTwice = lock.tryLockAsync(OTHER_THREAD).get();
        var waiter = lock.tryLockAsync(PATIENCE_S, PATIENCE_S, TimeUnit.SECONDS, OTHER_THREAD);
        lock.unlock();
        return List.of(isTakenTwice, waiter.get());
      case "semaphore":
        var semaphore = client.getSemaphore(key);
        semaphore.trySetPermits(2);
        semaphore.acquire(2);
        boolean hasThird = semaphore.tryAcquire();
        semaphore.release();
        return List.of(hasThird, semaphore.tryAcquire());
      case "expiring-map":
        var map = client.getMapCache(key);
        var expired = new CompletableFuture<Object>();
        map.addListener((EntryExpiredListener<Object, Object>) event -> expired.complete(event.getKey()));
        map.put("long", "x");
        map.put("short", "x", 100, TimeUnit.MILLISECONDS);
        return List.of(expired.get(PATIENCE_S, TimeUnit.SECONDS), map.readAllKeySet());
      default:
        throw new IllegalArgumentException("no step " + words[0]);
    }
  }
}
