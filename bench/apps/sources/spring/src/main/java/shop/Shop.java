package shop;

import jakarta.persistence.Entity;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.Id;
import jakarta.persistence.Version;
import java.net.URI;
import java.util.List;
import java.util.Optional;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.data.domain.PageRequest;
import org.springframework.data.jpa.repository.JpaRepository;
import org.springframework.http.ResponseEntity;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.bind.annotation.RestController;

/** A small service on Spring Data JPA, Hibernate, HikariCP and pgjdbc, all with their defaults. */
@SpringBootApplication
public class Shop {
  public static void main(String[] args) {
    SpringApplication.run(Shop.class, args);
  }
}

@Entity
class Item {
  @Id @GeneratedValue public Long id;
  @Version public Long version;
  public String name;
  public int stock;
}

interface Items extends JpaRepository<Item, Long> {
  List<Item> findByName(String name);
}

@Service
class Store {
  final Items items;

  Store(Items items) {
    this.items = items;
  }

  @Transactional
  public Item add(Item item) {
    return items.save(item);
  }

  @Transactional
  public Item restock(long id) {
    Item item = items.findById(id).orElseThrow();
    item.stock++;
    return item;
  }

  @Transactional(readOnly = true)
  public Optional<Item> find(long id) {
    return items.findById(id);
  }

  @Transactional(readOnly = true)
  public List<Item> list() {
    return items.findAll(PageRequest.of(0, 5)).getContent();
  }

  @Transactional
  public long count() {
    return items.count();
  }
}

@RestController
class Api {
  final Store store;
  final Items items;

  Api(Store store, Items items) {
    this.store = store;
    this.items = items;
  }

  @PostMapping("/items")
  ResponseEntity<?> add(@RequestBody Item item) {
    return ResponseEntity.created(URI.create("/items/" + store.add(item).id)).build();
  }

  @PostMapping("/items/{id}/restock")
  Item restock(@PathVariable long id) {
    return store.restock(id);
  }

  @GetMapping("/items/{id}")
  ResponseEntity<Item> find(@PathVariable long id) {
    return ResponseEntity.of(store.find(id));
  }

  @GetMapping("/items")
  List<Item> list() {
    return store.list();
  }

  @GetMapping("/total")
  long count() {
    return store.count();
  }

  @GetMapping("/search")
  List<Item> search(@RequestParam String name) {
    return items.findByName(name);
  }
}
