"""The catalog, and what the API accepts and returns."""

from typing import Annotated

from pydantic import AfterValidator, BaseModel, Field


class Article(BaseModel):
    name: str
    cents: int


CATALOG = {
    "mug": Article(name="Stoneware mug", cents=1500),
    "tea": Article(name="Green tea", cents=800),
    "sofa": Article(name="Linen sofa", cents=89000),
    "vase": Article(name="Glass vase", cents=6000),
    "lamp": Article(name="Desk lamp", cents=4500),
}


def in_catalog(sku: str) -> str:
    if sku not in CATALOG:
        raise ValueError(f"there is no article {sku!r}")
    return sku


Text = Annotated[str, Field(min_length=1, max_length=100, pattern=r"^[^\x00-\x1f]*$")]
Sku = Annotated[str, AfterValidator(in_catalog)]


class Cart(BaseModel):
    customer: Text
    card: Text = Field(description="A token of the payment provider, never a card number.")
    skus: list[Sku] = Field(min_length=1, max_length=20)

    @property
    def cents(self) -> int:
        return sum(CATALOG[sku].cents for sku in self.skus)

    def context(self) -> dict[str, object]:
        """The data with which the checkout starts."""
        return {**self.model_dump(), "cents": self.cents}


class Receipt(BaseModel):
    id: str


class OrderSummary(BaseModel):
    id: str
    state: str
    customer: str
    skus: list[str]
    cents: int
    reason: str | None = None


class Step(BaseModel):
    state: str
    time_ms: int


class Order(OrderSummary):
    final: bool
    allowed: list[str] = Field(description="The events that the order accepts now.")
    steps: list[Step]
