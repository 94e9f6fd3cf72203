package rmbpeer;

import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import redis.clients.jedis.BuilderFactory;
import redis.clients.jedis.Connection;
import redis.clients.jedis.Protocol.Command;
import redis.clients.jedis.exceptions.JedisAccessControlException;
import redis.clients.jedis.exceptions.JedisDataException;
import redis.clients.jedis.exceptions.JedisException;

/** Asks all Sentinels at once for the primary. */
final class Sentinels {
  private static final int MINORITY_MS = 1000;

  /** What one Sentinel knows. Each failover raises the epoch. */
  private record Report(InetSocketAddress primary, long epoch) {}

  private final RedisUrl url;
  private final Function<InetSocketAddress, Connection> connect;
  private final Runnable onChange;
  private Report chosen;
  private List<RuntimeException> failures = List.of();
  private long askedAtNanos = System.nanoTime();

  Sentinels(RedisUrl url, Function<InetSocketAddress, Connection> connect, Runnable onChange) {
    this.url = url;
    this.connect = connect;
    this.onChange = onChange;
  }

  /** Connections that are opened together share one result. */
  InetSocketAddress primary() {
    long wantedAtNanos = System.nanoTime();
    synchronized (this) {
      if (askedAtNanos - wantedAtNanos <= 0) {
        choose(askAll());
        askedAtNanos = System.nanoTime();
      }
      if (chosen != null) {
        return chosen.primary;
      }
      var reasons = failures.stream().map(Throwable::getMessage).toList();
      String message = "no Sentinel names the primary: " + String.join("; ", reasons);
      boolean isDenied = failures.stream().anyMatch(JedisAccessControlException.class::isInstance);
      throw isDenied ? new JedisAccessControlException(message) : new JedisException(message);
    }
  }

  /** Without a majority, the last choice counts as one more report. */
  private void choose(List<Report> reports) {
    if (reports.isEmpty()) {
      return;
    }
    Report former = chosen;
    if (former != null && !isSettled(reports)) {
      reports.add(0, former);
    }
    chosen = newest(reports);
    if (former != null && !former.primary.equals(chosen.primary)) {
      onChange.run();
    }
  }

  private List<Report> askAll() {
    var reports = new CopyOnWriteArrayList<Report>();
    var errors = new CopyOnWriteArrayList<RuntimeException>();
    var enough = new CompletableFuture<Void>();
    var requests = url.servers.stream().map(server -> CompletableFuture.runAsync(() -> {
      try {
        reports.add(ask(server));
        long waitMs = isSettled(List.copyOf(reports)) ? 0 : MINORITY_MS;
        enough.completeOnTimeout(null, waitMs, TimeUnit.MILLISECONDS);
      } catch (RuntimeException error) {
        errors.add(error);
      }
    }, Threads::start));
    var all = CompletableFuture.allOf(requests.toArray(CompletableFuture<?>[]::new));
    CompletableFuture.anyOf(enough, all).join();
    failures = errors;
    return new ArrayList<>(reports);
  }

  private Report ask(InetSocketAddress server) {
    try (var sentinel = connect.apply(server)) {
      long epoch = epochAt(sentinel);
      // During a failover, only this command names the promoted replica.
      sentinel.sendCommand(Command.SENTINEL, "get-master-addr-by-name", url.primaryName);
      List<String> found = sentinel.getMultiBulkReply();
      if (found == null) {
        throw new JedisException("the name in the URL is unknown");
      }
      int port = Integer.parseInt(found.get(1));
      return new Report(InetSocketAddress.createUnresolved(found.get(0), port), epoch);
    }
  }

  private long epochAt(Connection sentinel) {
    try {
      sentinel.sendCommand(Command.SENTINEL, "master", url.primaryName);
      var state = BuilderFactory.STRING_MAP.build(sentinel.getOne()); // Jedis 8 speaks RESP 3
      return Long.parseLong(state.get("config-epoch"));
    } catch (JedisDataException error) { // the login may lack this command
      return 0;
    }
  }

  /** Any majority includes a Sentinel that has taken part in the latest failover. */
  private boolean isSettled(List<Report> reports) {
    Report best = newest(reports);
    var compatible =
        reports.stream().filter(one -> one.primary.equals(best.primary) || one.epoch < best.epoch);
    return 2 * compatible.count() > url.servers.size();
  }

  /** Among equal epochs, the most votes win. */
  private static Report newest(List<Report> reports) {
    var order = Comparator.comparingLong(Report::epoch)
        .thenComparingInt(one -> Collections.frequency(reports, one));
    return Collections.max(reports, order);
  }
}
