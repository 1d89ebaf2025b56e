"""Plain tests of the normal behavior. None of them injects a fault."""

from concurrent.futures import ThreadPoolExecutor

from shop import Shop


def test_credit(shop: Shop) -> None:
    shop.add_credit("account-1", 10)
    credit = int(shop.read("accounts", "account-1")["credit"])
    assert credit == 10


def test_payment(shop: Shop, paid_order: str) -> None:
    assert shop.wait_for_payment(paid_order) == "receipt-1"


def test_shipping(shop: Shop, published_order: str) -> None:
    shop.run_shipping_worker()
    shipped = shop.cache.smembers("shipped")
    assert shipped == {published_order}


def test_returns(shop: Shop, returned_product: str) -> None:
    shop.run_returns_worker()
    stock = int(shop.cache.get(f"stock:{returned_product}"))
    assert stock == 1


def test_waiting_list(shop: Shop) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(shop.join_waiting_list, ["desk", "desk"], ["customer-1", "customer-2"]))
    waiting = sorted(shop.read("products", "desk")["waiting"])
    assert waiting == ["customer-1", "customer-2"]


def test_import(shop: Shop) -> None:
    shop.import_products(["chair", "desk", "lamp"])
    products = shop.list_products()
    assert products == ["chair", "desk", "lamp"]


def test_order_page(shop: Shop) -> None:
    shop.place_order("order-3")
    assert shop.order_phase("order-3") == "placed"


def test_cancellation(shop: Shop) -> None:
    shop.cancel_order("order-4")
    shop.run_periodic_jobs()
    refunds = shop.cache.smembers("refunds")
    assert refunds == {"order-4"}


def test_invoice(shop: Shop) -> None:
    shop.issue_invoice("order-5", 120)
    total = int(shop.read("invoices", "order-5")["total"])
    assert total == 120


def test_reservation(shop: Shop, last_unit: str) -> None:
    assert shop.reserve(last_unit)
    assert not shop.reserve(last_unit)
