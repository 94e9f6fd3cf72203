// Prints the payload of each value, or that it is rejected.
import java.time.*;
import java.util.*;
import java.util.concurrent.CompletableFuture;
import rmbpeer.*;

public class Values {
  record Line(Object item) {}

  public static class Order {
    public int id = 17;

    public List<Line> getLines() {
      return List.of(new Line("bolt"));
    }
  }

  public static void main(String[] args) {
    var plain = List.of(new Line(null), 'a', DayOfWeek.MONDAY, LocalDate.EPOCH, Duration.ZERO, new UUID(0, 0), new int[] {1},
        LocalDate.EPOCH.atStartOfDay(), LocalTime.NOON, LocalDate.EPOCH.atStartOfDay(ZoneId.of("Europe/Paris")));
    for (Object value : List.of(plain, new Order(), new Line(new Order()), Optional.of(1), new Date(0), new CompletableFuture<>())) {
      try {
        System.out.println(Payload.of(value));
      } catch (IllegalArgumentException error) {
        System.out.println("rejected");
      }
    }
  }
}
